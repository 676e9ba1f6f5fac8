//! Runs the cases that the three libraries share.

use laneway_wire::queues::ReceivedJob;
use serde_json::{Map, Value, from_value, json};

use super::*;

const DELAY: Duration = Duration::from_secs(5);

fn merge(parts: &[&Value]) -> Value {
    let fields = parts.iter().filter_map(|part| part.as_object()).flatten();
    Map::from_iter(fields.map(|(name, value)| (name.clone(), value.clone()))).into()
}

fn attempt(case: &Value) -> Attempt {
    let number = |name: &str| from_value::<Option<u32>>(case[name].clone()).unwrap();
    let mut job = ReceivedJob::default();
    (job.max_attempts, job.unstarted) = (number("sentLimit"), number("unstarted"));
    job.has_backoff = case["hasBackoff"] == true;
    job.keeps_retrying = case["keepsRetrying"] == true;
    let job = Some(&job).filter(|_| case["kind"] == "job");
    let mut retries = Retries::new(number("attempt").unwrap(), job, number("declaredLimit"));
    retries.is_unknown = case["ended"] == "unknownJob";
    Attempt {
        retries,
        awaits_start: case["awaitsStart"] == true,
        is_committed: case["committed"] == true,
    }
}

fn ending(case: &Value) -> Ending {
    let error = |text: &str| Failure::Error(text.to_owned());
    Ending::Failed(match case["ended"].as_str().unwrap() {
        "returned" => return Ending::Returned,
        "cancelled" if case["interrupted"] == "shutdown" => return Ending::Shutdown,
        "cancelled" => return Ending::LeaseLost,
        "error" => error("boom"),
        "timedOut" => error("timed out"),
        "unknownJob" => error("unknown job"),
        "retryAfter" => Failure::RetryAfter(DELAY),
        "deadLetter" => Failure::DeadLetter("boom".to_owned()),
        "postpone" => Failure::Postpone(DELAY),
        "sleep" => Failure::Sleep(DELAY),
        other => panic!("unknown ending {other}"),
    })
}

#[test]
fn shared_cases() {
    // Read at run time, because the published crate does not have the file.
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../clients/fate-cases.json");
    let file: Value = serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap();
    let cases = file["cases"].as_array().unwrap().iter();
    for case in cases.filter(|case| case.get("rust") != Some(&Value::Null)) {
        let case = merge(&[&file["defaults"], case]);
        let expected = merge(&[&case["expect"], &case["rust"]]);
        let fate = attempt(&case).fate(ending(&case));
        let millis = |delay: Duration| json!(delay.as_millis());
        let (verb, delay) = match fate.settlement {
            Settlement::Ack => ("ack", Value::Null),
            Settlement::Release(delay) => ("release", delay.map_or(Value::Null, millis)),
            Settlement::Nack(_, Delay::Handler(delay) | Delay::Pause(delay), _) => ("nack", millis(delay)),
            Settlement::Nack(_, Delay::Sender, _) => ("nack", Value::Null),
            Settlement::Nack(_, Delay::Worker, _) => ("nack", case["workerBackoffMs"].clone()),
            Settlement::DeadLetter(_) => ("dead-letter", Value::Null),
            Settlement::Sleep(delay) => ("sleep", millis(delay)),
        };
        assert_eq!(
            json!([verb, delay, fate.is_logged]),
            json!([
                expected["verb"],
                expected["delayMs"],
                !expected["level"].is_null()
            ]),
            "{}",
            case["name"]
        );
        let [found, part] =
            [fate.settlement.error(), expected["error"].as_str()].map(Option::unwrap_or_default);
        assert!(found.contains(part), "{}: {found:?}", case["name"]);
    }
}

#[test]
fn declared_limit_stops_the_runs_of_a_job_that_cannot_become_a_dead_letter() {
    let mut job = ReceivedJob::default();
    job.keeps_retrying = true;
    let retries = Retries::new(2, Some(&job), Some(1));
    let attempt = Attempt {
        retries,
        awaits_start: false,
        is_committed: false,
    };
    let fate = attempt.fate(Ending::Failed(retries.exhausted().unwrap()));
    assert!(matches!(
        fate.settlement,
        Settlement::Nack(_, Delay::Worker, None)
    ));
}
