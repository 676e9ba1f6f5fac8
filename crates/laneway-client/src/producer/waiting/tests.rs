use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc;
use std::time::Duration;

use laneway_wire::workflows::{Job, JobState};
use serde_json::{Value, json};

use super::is_stored_as_given;
use crate::{Client, Cluster, JobError, NamedJob};

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct Request {
    /// The last part of its path.
    route: String,
    key: String,
    body: Value,
}

/// A job whose node gives these responses in turn. `None` drops the connection.
fn scripted(responses: Vec<Option<(u16, Value)>>) -> (NamedJob<u32, u32>, mpsc::Receiver<Request>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let client = Client::new(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let (note, requests) = mpsc::channel();
    std::thread::spawn(move || {
        let mut responses = responses.into_iter().peekable();
        while responses.peek().is_some() {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let lines = stream.by_ref().lines().map_while(Result::ok);
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let path = head.first().and_then(|line| line.split([' ', '?']).nth(1));
            let Some(path) = path.filter(|path| path.contains("/queues/") || path.contains("/jobs/")) else {
                continue;
            };
            let header = |name| head.iter().find_map(|line| line.strip_prefix(name));
            let mut body = vec![0; header("content-length: ").map_or(0, |text| text.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();
            drop(note.send(Request {
                route: path.rsplit('/').next().unwrap().to_owned(),
                key: header("idempotency-key: ").unwrap_or_default().to_owned(),
                body: serde_json::from_slice(&body).unwrap_or_default(),
            }));
            if let Some((status, body)) = responses.next().flatten() {
                let text = format!("HTTP/1.1 {status} -\r\nconnection: close\r\n\r\n{body}");
                stream.get_mut().write_all(text.as_bytes()).unwrap();
            }
        }
    });
    let queue = Cluster::new([client]).unwrap().message_queue("q");
    (queue.job("double").max_attempts(4), requests)
}

fn record(state: JobState) -> Value {
    let mut job = Job::default();
    (job.id, job.state) = ("id".to_owned(), state);
    job.result = Some(serde_json::value::to_raw_value(&42).unwrap());
    serde_json::to_value(job).unwrap()
}

fn awaited(state: JobState) -> (u16, Value) {
    (201, json!({"id": "id", "duplicate": false, "job": record(state)}))
}

fn stored() -> (u16, Value) {
    let result = json!({"messageId": "m", "seq": 1, "duplicate": false, "jobId": "id"});
    (201, json!({"messages": [result]}))
}

fn routes(requests: &[Request]) -> Vec<&str> {
    requests.iter().map(|request| request.route.as_str()).collect()
}

#[tokio::test]
async fn a_quick_job_takes_one_request() {
    let (job, requests) = scripted(vec![
        Some(awaited(JobState::Succeeded)),
        Some(awaited(JobState::Failed)),
    ]);
    let result = job.send_and_wait_with(&21, Duration::MAX, |message| message.priority(3));
    assert_eq!(result.await.unwrap(), 42);
    let body = json!({
        "name": "double", "arguments": 21, "keep": 86_400, "maxAttempts": 4, "priority": 3, "waitTime": 1,
    });
    assert_eq!(requests.recv().unwrap().body, body);
    let result = job.send_and_wait(&21, MINUTE).await;
    assert!(matches!(result, Err(JobError::Unsuccessful(_))));
}

#[tokio::test]
async fn a_lost_or_rejected_attempt_is_repeated_as_an_ordinary_send_with_its_key() {
    for first in [None, Some((403, json!("forbidden")))] {
        let end = (200, record(JobState::Succeeded));
        let (job, requests) = scripted(vec![first, Some(stored()), Some(end)]);
        assert_eq!(job.send_and_wait(&21, MINUTE).await.unwrap(), 42);
        let requests: Vec<_> = requests.iter().collect();
        assert_eq!(routes(&requests), ["jobs", "messages", "id"]);
        assert!(!requests[0].key.is_empty() && requests[0].key == requests[1].key);
    }
}

#[tokio::test]
async fn a_longer_wait_goes_on_with_polls_and_a_group_takes_an_ordinary_send() {
    let end = Some((200, record(JobState::Succeeded)));
    let (job, requests) = scripted(vec![
        Some(awaited(JobState::Running)),
        end.clone(),
        Some(stored()),
        end,
    ]);
    assert_eq!(job.send_and_wait(&21, MINUTE).await.unwrap(), 42);
    let result = job.send_and_wait_with(&21, MINUTE, |message| message.lane("a"));
    assert_eq!(result.await.unwrap(), 42);
    let requests: Vec<_> = requests.iter().collect();
    assert_eq!(routes(&requests), ["jobs", "id", "messages", "id"]);
}

#[tokio::test]
async fn a_timeout_names_the_job() {
    let (job, _) = scripted(vec![Some(stored())]);
    let error = job.send_and_wait(&21, Duration::from_millis(50)).await;
    let Err(JobError::Unfinished { id, source }) = error else {
        panic!("{error:?}");
    };
    assert_eq!((id.as_str(), source.code()), ("id", "wait_timeout"));
}

#[test]
fn only_compact_json_is_stored_as_given() {
    assert!(is_stored_as_given(r#"{"a b":"\" \\","c":null}"#));
    assert!(!is_stored_as_given(r#"{"a":"\\", "b":1}"#));
    assert!(!is_stored_as_given("null"));
}
