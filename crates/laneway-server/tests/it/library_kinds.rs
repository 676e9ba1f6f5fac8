//! `laneway-client` with both kinds of queue: transactions, and names of the other kind.

use std::time::Duration;

use laneway_client::Expiry::Forever;
use laneway_client::wire::queues::{QueueSettings, QueueType};
use laneway_client::{Client, Cluster, Failure, Message, NewMessage, NewTimer, Push, Queue};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::broker::{Broker, WAIT_MAX};

const HOUR: Duration = Duration::from_secs(3600);

/// A node with the FIFO queue `jobs` and the standard queue `emails`.
async fn start() -> (TempDir, Broker, Cluster) {
    let (dir, broker, _, cluster) = crate::library_named_jobs::start().await;
    for (name, kind) in [("jobs", QueueType::Fifo), ("emails", QueueType::Standard)] {
        let mut settings = QueueSettings::default();
        (settings.name, settings.kind) = (Some(name.into()), Some(kind));
        let settings = &settings;
        let create = |client: Client| async move { client.declare_message_queue(settings).await };
        cluster.request(create).await.unwrap();
    }
    (dir, broker, cluster)
}

fn number(n: u64) -> NewMessage {
    NewMessage::json(&n).unwrap()
}

/// Works until `count` messages were handled, and returns their numbers in that order. The handler must not
/// fail.
async fn work<F>(
    cluster: &Cluster,
    queue: Queue,
    count: usize,
    handler: fn(Cluster, Message) -> F,
) -> Vec<u64>
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let ((sender, mut receiver), mut all, shared) = (mpsc::unbounded_channel(), Vec::new(), cluster.clone());
    let record = move |message: Message| {
        let (sender, n) = (sender.clone(), message.data::<u64>().unwrap());
        let handled = handler(shared.clone(), message);
        async move { Ok::<_, Failure>(sender.send(handled.await.map(|()| n))?) }
    };
    let enough = async {
        while all.len() < count {
            all.push(receiver.recv().await.unwrap().unwrap());
        }
    };
    let worker = Box::pin(queue.worker().prefetch(10).run(record, enough));
    timeout(WAIT_MAX, worker).await.unwrap().unwrap();
    all
}

/// The visible, delayed and in-flight messages of a queue.
async fn counts(broker: &Broker, queue: &str) -> [u64; 3] {
    let client = Client::new(&broker.url).unwrap();
    let counts = client
        .message_queue(queue)
        .describe()
        .await
        .unwrap()
        .approximate
        .unwrap();
    [counts.visible, counts.delayed, counts.in_flight]
}

#[tokio::test]
async fn a_name_of_the_other_kind_fails_and_says_what_to_use() {
    let (_dir, _broker, cluster) = start().await;
    let emails = cluster.lane_queue("emails");
    let timer = NewTimer::new("k", HOUR, &1).unwrap();
    let worker = Box::pin(emails.worker().run(|_| async { Ok(()) }, std::future::pending()));
    for error in [
        emails.producer().send(number(1)).await.unwrap_err(),
        cluster.timers("emails").schedule(timer).await.unwrap_err(),
        timeout(WAIT_MAX, worker).await.unwrap().unwrap_err(),
    ] {
        assert_eq!(error.code(), "wrong_queue_kind");
        assert!(error.to_string().contains("is a message queue"), "{error}");
    }
    cluster
        .lane_queue("orders")
        .producer()
        .send(number(1))
        .await
        .unwrap();
    let error = cluster
        .message_queue("orders")
        .producer()
        .send(number(1))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("a lane queue has this name"),
        "{error}"
    );
}

#[tokio::test]
async fn a_transaction_acknowledges_and_sends_in_message_queues() {
    let (_dir, broker, cluster) = start().await;
    let jobs = cluster.message_queue("jobs");
    for n in 0..4 {
        jobs.producer().send(number(n).lane("g")).await.unwrap();
    }
    // The worker acknowledges the even ones, which a transaction's ack of the next one does not cover.
    let handle = |cluster: Cluster, message: Message| async move {
        let n: u64 = message.data()?;
        if n.is_multiple_of(2) {
            return Ok(());
        }
        let (emails, orders) = (cluster.message_queue("emails"), cluster.lane_queue("orders"));
        let transaction = || message.transaction().push(Push::new("emails", &n).unwrap());
        let invalid = transaction().send(&orders, number(n).priority(1));
        assert_eq!(invalid.commit().await.unwrap_err().code(), "invalid_argument");
        let conflict = transaction().kv_delete("n", "missing", Some(7));
        assert!(conflict.try_commit().await?.is_err());
        transaction()
            .send(&emails, number(n).delay(HOUR))
            .send(&orders, number(n))
            .kv_incr("n", "count", 1, Forever, ..)
            .schedule("orders", NewTimer::new(&n.to_string(), HOUR, &n)?)
            .commit()
            .await?;
        Ok::<_, Failure>(())
    };
    assert_eq!(work(&cluster, jobs, 4, handle).await, [0, 1, 2, 3]);
    assert_eq!(counts(&broker, "jobs").await, [0, 0, 0]);
    assert_eq!(counts(&broker, "emails").await, [2, 2, 0]);
    let orders = work(&cluster, cluster.lane_queue("orders"), 2, |_, _| async { Ok(()) });
    assert_eq!(orders.await, [1, 3]);
    assert_eq!(
        cluster.timers("orders").list(None, 10).await.unwrap().rows.len(),
        2
    );
    let overview = Client::new(&broker.url).unwrap().overview().await.unwrap();
    assert_eq!(overview.twins, [""; 0]);
}

#[tokio::test]
async fn a_renewal_after_the_commit_is_no_lost_lease() {
    let (_dir, _broker, cluster) = start().await;
    let emails = cluster.message_queue("emails");
    emails.producer().send(number(1)).await.unwrap();
    let (sender, mut results) = mpsc::unbounded_channel();
    let handle = move |message: Message| {
        let sender = sender.clone();
        async move {
            message.transaction().commit().await?;
            // Longer than a third of the lease, after which the worker renews it.
            sleep(Duration::from_millis(1850)).await;
            Ok::<_, Failure>(sender.send(message.is_lease_lost())?)
        }
    };
    let done = async { assert_eq!(results.recv().await, Some(false)) };
    let worker = Box::pin(emails.worker().lease(Duration::from_secs(4)).run(handle, done));
    timeout(WAIT_MAX, worker).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_test_message_records_its_transactions_without_a_broker() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let cluster = Cluster::new([Client::new(&url).unwrap()]).unwrap();
    let (emails, orders) = (cluster.message_queue("emails"), cluster.lane_queue("orders"));
    for queue in [&emails, &orders] {
        let (message, recording) = queue.test_message(number(7).lane("ada"));
        let n: u64 = message.data().unwrap();
        let transaction = || {
            message
                .transaction()
                .send(&emails, number(n).lane(message.lane().unwrap()).delay(HOUR))
                .send(&orders, number(n + 1))
                .kv_incr("n", "count", 1, Forever, ..)
                .cancel_timer("orders", "k")
        };
        transaction().commit().await.unwrap();
        recording.fail_with("ack_rejected");
        assert_eq!(transaction().commit().await.unwrap_err().code(), "ack_rejected");

        let [commit] = recording.commits().try_into().unwrap();
        let sent = commit.sent.iter();
        assert_eq!(
            Vec::from_iter(sent.map(|one| (&*one.queue, one.lane.as_deref(), &*one.body))),
            [("emails", Some("ada"), "7"), ("orders", None, "8")]
        );
        assert_eq!(commit.sent[0].options["delay"], 3600);
        assert_eq!((commit.writes.len(), commit.timers.len()), (1, 1));
    }
    assert!(listener.accept().is_err(), "nothing connects");
}
