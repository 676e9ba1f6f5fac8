//! Job ids, records, retries and middleware in `laneway-client`, against a real node.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::num::ParseIntError;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use laneway_client::wire::queues::QueueSettings;
use laneway_client::wire::schedules::ScheduleSpec;
use laneway_client::wire::workflows::{self, JobState};
use laneway_client::{
    Call, Client, Cluster, Failure, Job, JobError, JobHandle, JobQuery, JobWorker, LanewayError, Message,
    NewMessage, NextHandler, NextSend, Producer, Push, Queue, Step,
};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::broker::{Broker, WAIT_MAX, temp_dir, until};

const ID: &str = "0b0e7f0c-52a1-4a3e-9a57-3f1b6c2d8e47";
const HOUR: Duration = Duration::from_secs(3600);

tokio::task_local! {
    static TENANT: &'static str;
}

pub(crate) async fn start() -> (TempDir, Broker, Client, Cluster) {
    let dir = temp_dir();
    let broker = Broker::in_process(&dir.path().join("data"));
    let client = Client::new(&broker.url).unwrap();
    until(async || client.ready().await.is_ok()).await;
    let cluster = Cluster::new([client.clone()]).unwrap();
    (dir, broker, client, cluster.with_request_timeout(WAIT_MAX))
}

/// Runs the worker until `test` has ended.
pub(crate) async fn working(worker: JobWorker, test: impl Future<Output = ()>) {
    Box::pin(working_within(WAIT_MAX, worker, test)).await;
}

/// Like [`working`], for a test that has much work to do.
pub(crate) async fn working_within(limit: Duration, worker: JobWorker, test: impl Future<Output = ()>) {
    let (stop, stopped) = oneshot::channel::<()>();
    let worker = tokio::spawn(worker.run(async { drop(stopped.await) }));
    timeout(limit, Box::pin(test)).await.unwrap();
    drop(stop);
    worker.await.unwrap().unwrap();
}

/// Creates a queue that has no dead-letter queue and no retry policy.
pub(crate) async fn create_plain(client: &Client, name: &str) {
    let mut settings = QueueSettings::default();
    settings.name = Some(name.to_owned());
    client.declare_message_queue(&settings).await.unwrap();
}

pub(crate) async fn failed(handle: &JobHandle<()>) -> workflows::Job {
    match timeout(WAIT_MAX, handle.result()).await.unwrap() {
        Err(JobError::Unsuccessful(job)) if job.state == JobState::Failed => *job,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn chosen_id_is_stored_once_and_finds_and_replays_its_job() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (job, is_fixed) = (
        queue.job::<u8, ()>("once").max_attempts(1),
        Arc::new(tokio::sync::OnceCell::new()),
    );
    let send = async |id: &str| job.send_with(&7, |message| message.job_id(id)).await;
    let first = send(&ID.to_uppercase()).await.unwrap();
    let (again, invalid) = tokio::join!(send(ID), send("order-7"));
    assert_eq!(
        (first.id(), first.is_duplicate(), again.unwrap().is_duplicate()),
        (ID, false, true)
    );
    assert!(invalid.unwrap_err().to_string().contains("jobId"));

    let fixed = Arc::clone(&is_fixed);
    let worker = queue.worker().job(&job, move |job, _| {
        assert_eq!(job.stable_id(), ID);
        std::future::ready(fixed.get().copied().ok_or_else(|| Failure::from("broken")))
    });
    let test = async {
        assert_eq!(failed(&first).await.attempts, 1);
        until(async || first.status().await.unwrap().has_dead_letter).await;
        assert_eq!(queue.find_message(ID).await.unwrap().unwrap().body.unwrap(), "7");
        is_fixed.set(()).unwrap();
        queue.replay(ID).await.unwrap();
        until(async || first.status().await.unwrap().state == JobState::Succeeded).await;
        let record = first.status().await.unwrap();
        let texts = [record.name, record.arguments, record.last_error].map(Option::unwrap);
        assert_eq!(texts, ["once", "7", "broken"]);
        assert!(
            record
                .worker
                .unwrap()
                .ends_with(&format!(":{}", std::process::id()))
        );
    };
    working(worker, test).await;
}

#[tokio::test]
async fn jobs_of_a_transaction_the_outbox_and_a_schedule_have_records() {
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (parent, child) = (
        queue.job::<(), ()>("parent"),
        queue.job::<u8, String>("child").max_attempts(3),
    );
    let (message, in_transaction) = child.prepare(&1).unwrap();
    let worker = queue
        .worker()
        .job(&child, |job, _| async move { Ok(job.stable_id().to_owned()) });
    let target = queue.clone();
    let worker = worker.job(&parent, move |job, ()| {
        let (target, message) = (target.clone(), message.clone());
        async move {
            Ok(job
                .message()
                .transaction()
                .send(&target, message)
                .commit()
                .await?)
        }
    });
    let test = async {
        // The wait begins before the job exists.
        let (result, _) = tokio::join!(in_transaction.result(), async {
            assert_eq!(in_transaction.status().await.unwrap_err().code(), "job_not_found");
            parent.send(&()).await.unwrap()
        });
        assert_eq!(result.unwrap(), in_transaction.id());

        let (message, in_outbox) = child.prepare(&2).unwrap();
        let row = message.into_outbox_row().unwrap();
        let options =
            json!({"attributes": {"job": "child"}, "keep": 86400, "jobId": in_outbox.id(), "maxAttempts": 3});
        assert_eq!((row.key, &*row.body, row.options), (None, "2", options));

        let mut spec = ScheduleSpec::cron("@yearly", "q", "");
        spec.message = child.schedule_message(&3).unwrap();
        client.put_schedule("s", &spec).await.unwrap();
        let id = client.run_schedule("s").await.unwrap().job_id.unwrap();
        let scheduled = cluster.job::<String>(&id);
        assert_eq!(scheduled.result().await.unwrap(), id);
        assert_eq!(scheduled.status().await.unwrap().max_attempts, Some(3));
    };
    working(worker, test).await;
}

#[tokio::test]
async fn jobs_are_listed_counted_and_deleted() {
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (served, other) = (queue.job::<(), ()>("a&b"), queue.job::<(), ()>("other"));
    other.send_with(&(), |message| message.delay(HOUR)).await.unwrap();
    let handle = served.send(&()).await.unwrap();
    let worker = queue.worker().job(&served, |_, ()| async { Ok(()) });
    working(worker, async { handle.result().await.unwrap() }).await;

    let mut query = JobQuery::default();
    (query.queue, query.name) = (Some("q".into()), Some("a&b".into()));
    let listed = client.jobs(&query, 10).await.unwrap().jobs;
    assert_eq!(Vec::from_iter(listed.iter().map(|job| &job.id)), [handle.id()]);
    until(async || !client.job_names("q").await.unwrap().names.is_empty()).await;
    let [counts] = client.job_names("q").await.unwrap().names.try_into().unwrap();
    assert_eq!((&*counts.name, counts.succeeded), ("a&b", 1));
    client.delete_job(handle.id()).await.unwrap();
    assert_eq!(handle.status().await.unwrap_err().code(), "job_not_found");
}

#[tokio::test]
async fn job_without_a_record_has_the_same_id_in_each_attempt() {
    let (_dir, _broker, client, cluster) = start().await;
    create_plain(&client, "q").await;
    let (queue, (seen, mut ids)) = (cluster.message_queue("q"), mpsc::unbounded_channel());
    let worker = queue
        .worker()
        .job(&queue.job::<u8, ()>("old"), move |job: Job, _| {
            seen.send((job.id().is_some(), job.stable_id().to_owned()))
                .unwrap();
            async { Err(Failure::RetryAfter(Duration::ZERO)) }
        });
    let test = async {
        let message = NewMessage::json(&1).unwrap().attribute("job", "old");
        let id = queue.producer().send(message).await.unwrap().id;
        for _ in 0..2 {
            assert_eq!(ids.recv().await.unwrap(), (false, id.clone()));
        }
    };
    working(worker, test).await;
}

#[tokio::test]
async fn attempts_and_backoff_of_a_job_replace_those_of_its_queue() {
    let (_dir, _broker, client, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let quick = queue
        .job::<(), ()>("fail")
        .backoff(Duration::ZERO, Duration::ZERO);
    let fail = |_, ()| async { Err(Failure::from("no")) };
    let worker = queue.worker().job(&quick.clone().max_attempts(2), fail);
    let test = async {
        let many = quick.clone().max_attempts(12);
        assert_eq!(failed(&many.send(&()).await.unwrap()).await.attempts, 12);
        // It comes without a limit, so the worker applies its own.
        assert_eq!(failed(&quick.send(&()).await.unwrap()).await.attempts, 2);
        let step = Step::new("a", [quick.clone().max_attempts(3).call(&())]);
        let workflow = cluster.workflow().step(step).start().await.unwrap();
        workflow.wait().await.unwrap();
        assert_eq!(workflow.jobs("a", None).await.unwrap()[0].attempts, 3);
        let none = quick.clone().max_attempts(0).send(&()).await;
        assert!(none.unwrap_err().to_string().contains("maxAttempts"));
    };
    working(worker, test).await;

    // The worker's own delay, which is an hour here, must not override the job's.
    create_plain(&client, "plain").await;
    let queue = cluster.message_queue("plain");
    let job = queue
        .job::<(), ()>("fail")
        .backoff(Duration::ZERO, Duration::ZERO);
    let handle = job.send(&()).await.unwrap();
    let test = until(async || handle.status().await.unwrap().attempts >= 2);
    working(queue.worker().retry_delay(HOUR).job(&job, fail), test).await;
}

#[tokio::test]
async fn jobs_with_an_attempt_limit_are_not_prefetched() {
    let (_dir, _broker, client, cluster) = start().await;
    create_plain(&client, "q").await;
    let queue = cluster.message_queue("q");
    let (job, producer) = (queue.job::<u8, ()>("job"), queue.producer());
    for n in 0..60 {
        drop(
            producer
                .enqueue(job.message(&n).unwrap().max_attempts(1))
                .await
                .unwrap(),
        );
    }
    producer.flush().await;
    let (reached, mut has_reached) = mpsc::unbounded_channel();
    let worker = queue.worker().shutdown_timeout(Duration::ZERO);
    let handled = AtomicUsize::new(0);
    let worker = worker.job(&job, move |_, _| {
        let (reached, n) = (reached.clone(), handled.fetch_add(1, SeqCst));
        async move {
            if n == 30 {
                reached.send(())?;
                pending::<()>().await;
            }
            Ok(())
        }
    });
    let test = async {
        has_reached.recv().await.unwrap();
        let settings = client.message_queue("q").describe().await.unwrap();
        assert_eq!(settings.approximate.unwrap().visible, 29);
    };
    working(worker, test).await;
}

#[derive(Debug)]
struct Caused(io::Error);

impl std::fmt::Display for Caused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("caused")
    }
}

impl std::error::Error for Caused {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

#[tokio::test]
async fn type_of_an_error_decides_whether_it_is_retried() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let declare = |name| {
        queue
            .job::<String, ()>(name)
            .max_attempts(2)
            .backoff(Duration::ZERO, Duration::ZERO)
    };
    let picky = declare("picky").retry_on(|_: &io::Error| true);
    let picky = picky.give_up_on(|error: &io::Error| error.kind() == ErrorKind::NotFound);
    let patient = declare("patient").give_up_on(|_: &ParseIntError| true);
    let handler = |_, what: String| async move {
        match &*what {
            "timed out" => Err(io::Error::from(ErrorKind::TimedOut).into()),
            "cause timed out" => Err(Caused(ErrorKind::TimedOut.into()).into()),
            "cause not found" => Err(Caused(ErrorKind::NotFound.into()).into()),
            "built" => Err(Failure::Error("again".to_owned())),
            "panic" => panic!("the handler's panic is part of this test"),
            text => Ok(text.parse::<u8>().map(drop)?),
        }
    };
    let test = async {
        for (job, what, attempts) in [
            (&picky, "timed out", 2),
            (&picky, "cause timed out", 2),
            (&picky, "cause not found", 1),
            (&picky, "built", 2),
            (&picky, "panic", 2),
            (&picky, "not a number", 1),
            (&patient, "not a number", 1),
            (&patient, "cause not found", 2),
        ] {
            let handle = job.send(&what.to_owned()).await.unwrap();
            assert_eq!(failed(&handle).await.attempts, attempts, "{} {what}", job.name());
        }
    };
    working(queue.worker().job(&picky, handler).job(&patient, handler), test).await;
}

#[tokio::test]
async fn interrupted_job_fails_only_if_it_allows_one_attempt() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (job, (started, mut starts)) = (queue.job::<(), ()>("hang"), mpsc::unbounded_channel());
    let once = job
        .send_with(&(), |message| message.max_attempts(1))
        .await
        .unwrap();
    let twice = job
        .send_with(&(), |message| message.max_attempts(2))
        .await
        .unwrap();
    let worker = queue.worker().concurrency(2).shutdown_timeout(Duration::ZERO);
    let worker = worker.job(&job, move |_, ()| {
        started.send(()).unwrap();
        pending()
    });
    let both_run = async {
        starts.recv().await.unwrap();
        starts.recv().await.unwrap();
    };
    working(worker, both_run).await;
    assert_eq!(failed(&once).await.error.unwrap(), "interrupted by shutdown");
    let released = twice.status().await.unwrap();
    assert_eq!((released.state, released.attempts), (JobState::Ready, 0));
}

#[tokio::test]
async fn attempt_that_kills_its_worker_counts() {
    let (_dir, _broker, _, cluster) = start().await;
    let queue = cluster.message_queue("q");
    let (job, started) = (
        queue.job::<(), ()>("hang").max_attempts(1),
        Arc::new(Notify::new()),
    );
    let (handle, start) = (job.send(&()).await.unwrap(), Arc::clone(&started));
    let worker = queue
        .worker()
        .lease(Duration::from_secs(4))
        .job(&job, move |_, ()| {
            start.notify_one();
            pending()
        });
    let worker = tokio::spawn(worker.run(pending()));
    timeout(WAIT_MAX, started.notified()).await.unwrap();
    worker.abort();
    let record = failed(&handle).await;
    assert_eq!(
        (record.attempts, record.error.as_deref()),
        (1, Some("lease expired"))
    );
}

#[tokio::test]
async fn middleware_wraps_each_handler_in_order_and_sees_panics_and_timeouts() {
    let (_dir, _broker, _, mut cluster) = start().await;
    let (log, mut events) = mpsc::unbounded_channel();
    for name in ["outer", "inner"] {
        let log = log.clone();
        cluster = cluster.around_handlers(move |message: Message, next: NextHandler| {
            let log = log.clone();
            async move {
                log.send(name.to_owned())?;
                let result = next.run(message).await;
                log.send(format!("{name} {result:?}"))?;
                Ok(())
            }
        });
    }
    let mut expect = async |error: &str| {
        for event in [
            "outer",
            "inner",
            &format!("inner Err(Error({error:?}))"),
            "outer Ok(())",
        ] {
            assert_eq!(events.recv().await.unwrap(), event);
        }
    };
    let queue = cluster.message_queue("q");
    let job = queue.job::<(), ()>("hang");
    let worker = queue.worker().timeout(Duration::from_millis(1));
    let test = async {
        job.send(&()).await.unwrap().result().await.unwrap();
        expect("the handler timed out after 1ms").await;
    };
    working(worker.job(&job, |_, ()| pending()), test).await;

    let lanes = cluster.lane_queue("lanes");
    lanes
        .producer()
        .send(NewMessage::json(&1).unwrap())
        .await
        .unwrap();
    let handler = |_| async { panic!("the handler's panic is part of this test") };
    let worker = Box::pin(lanes.worker().run(handler, expect("the handler panicked")));
    timeout(WAIT_MAX, worker).await.unwrap().unwrap();
}

/// Tags each message with the sender's tenant, refuses the payload 0, and logs what `next` returns.
fn with_tenant(cluster: Cluster, log: mpsc::UnboundedSender<String>) -> Cluster {
    cluster.around_sends(move |queue: Queue, mut message: NewMessage, next: NextSend| {
        let log = log.clone();
        async move {
            let what = format!("{} {}", queue.name(), message.body());
            if message.body() == "0" {
                return Err(LanewayError::new("refused", what));
            }
            if !queue.is_lane_queue() {
                message = message.attribute("tenant", TENANT.get());
            }
            let sent = next.run(message).await;
            drop(log.send(format!("{what} {:?}", sent.as_ref().map(Option::is_some))));
            sent
        }
    })
}

#[tokio::test]
async fn middleware_runs_once_for_each_kind_of_send() {
    let (_dir, _broker, client, cluster) = start().await;
    let (log, mut events) = mpsc::unbounded_channel();
    let cluster = with_tenant(cluster, log);
    let (queue, number) = (cluster.message_queue("q"), |n: u8| NewMessage::json(&n).unwrap());
    let (job, producer) = (queue.job::<u8, Value>("job"), queue.producer());
    let (handled, recording) = queue.test_message(number(9));
    let sends = async {
        job.send(&1).await.unwrap();
        producer.send(number(2)).await.unwrap();
        producer.enqueue(number(3)).await.unwrap().await.unwrap();
        let workflow = |n| {
            cluster
                .workflow()
                .step(Step::new("a", [job.call(&4), job.call(&n)]))
        };
        workflow(5).start().await.unwrap();
        let transaction = handled.transaction().send(&queue, number(6));
        transaction
            .push(Push::new("lanes", &7).unwrap())
            .commit()
            .await
            .unwrap();
        for refused in [
            job.send(&0).await.map(drop),
            producer.enqueue(number(0)).await.map(drop),
            handled.transaction().send(&queue, number(0)).commit().await,
            workflow(0).start().await.map(drop),
        ] {
            assert_eq!(refused.unwrap_err().code(), "refused");
        }
    };
    TENANT.scope("acme", Box::pin(sends)).await;
    let durable = ["q 1", "q 2", "q 3"].map(|what| format!("{what} Ok(true)"));
    let added = ["q 4", "q 5", "q 6", "lanes 7", "q 4"].map(|what| format!("{what} Ok(false)"));
    let logged = Vec::from_iter(std::iter::from_fn(|| events.try_recv().ok()));
    assert_eq!(logged, [&durable[..], &added].concat());

    let stored = client
        .message_queue("q")
        .peek_jobs(None, 100, None)
        .await
        .unwrap()
        .messages;
    assert_eq!(
        Vec::from_iter(
            stored
                .iter()
                .map(|message| &*message.message.attributes["tenant"])
        ),
        ["acme"; 5]
    );
    let [commit] = recording.commits().try_into().unwrap();
    assert_eq!(commit.sent[0].options["attributes"]["tenant"], "acme");
}

#[tokio::test]
async fn enqueue_keeps_its_order_under_a_slow_middleware() {
    let (_dir, _broker, _, cluster) = start().await;
    let cluster = cluster.around_sends(|_, message: NewMessage, next: NextSend| async move {
        sleep(Duration::from_millis(message.body().parse().unwrap())).await;
        next.run(message).await
    });
    let (producer, mut sends) = (cluster.lane_queue("q").producer(), Vec::new());
    for pause_ms in [30, 0, 10, 0] {
        sends.push(
            producer
                .enqueue(NewMessage::json(&pause_ms).unwrap())
                .await
                .unwrap(),
        );
    }
    for (offset, send) in (0..).zip(sends) {
        assert_eq!(send.await.unwrap().offset, offset);
    }
}

#[tokio::test]
async fn middleware_that_skips_a_send_cannot_report_success() {
    fn released<T: Send + Sync + Unpin + UnwindSafe + RefUnwindSafe>(value: T) -> T {
        value
    }
    fn shared<F: Future + Send + Sync>(future: F) -> F {
        future
    }
    let cluster = Cluster::new([Client::new("127.0.0.1:1").unwrap()]).unwrap();
    let cluster = cluster.around_sends(|_, _, _| async { Ok(None) });
    let queue = cluster.message_queue("q");
    // These also check that middleware takes no auto trait from a released type or future.
    let producer: Producer = queue.producer();
    let call: Call = released(queue.job::<(), ()>("job").call(&()));
    let sent = shared(producer.send(released(NewMessage::json(&1).unwrap()))).await;
    let started = shared(cluster.workflow().step(released(Step::new("a", [call]))).start()).await;
    for result in [sent.map(drop), started.map(drop)] {
        assert_eq!(result.unwrap_err().code(), "invalid_argument");
    }
}

#[tokio::test]
async fn only_a_new_queue_gets_the_defaults_for_jobs() {
    let (_dir, _broker, client, cluster) = start().await;
    cluster
        .message_queue("sent")
        .job::<(), ()>("job")
        .send(&())
        .await
        .unwrap();
    create_plain(&client, "plain").await;
    let mut settings = QueueSettings::default();
    settings.delay = Some(7);
    for (name, days, attempts) in [("sent", 14, Some(10)), ("new", 14, Some(10)), ("plain", 4, None)] {
        let info = cluster
            .message_queue(name)
            .create_for_jobs(&settings)
            .await
            .unwrap();
        assert_eq!((info.delay, info.retention), (7, days * 86_400), "{name}");
        assert_eq!(info.redrive.map(|it| it.max_receive_count), attempts, "{name}");
        assert_eq!(info.dead_letter_on_retention, attempts.is_some(), "{name}");
    }
}
