use super::*;
use crate::growth::grow;

#[tokio::test]
async fn receipts_and_idempotency_keys_outlive_splits() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = small(dir.path());
    options.partitions = 1;
    let (node, _) = Node::start(options).await.unwrap();
    let settings = QueuePatch {
        dedup_scope: Some(DedupScope::Group),
        ..QueuePatch::default()
    };
    let q = Client::create(&node, "q", QueueType::Fifo, settings).await;
    let messages = (0..40).map(|number| NewMessage {
        dedup_id: Some("d".into()),
        ..grouped(number, 40)
    });
    q.send(messages.clone()).await;
    let receive = async || {
        let mut batch = q.api.receive(&q.queue, up_to(20), Some("key")).await.unwrap();
        batch.sort_by_key(|received| number(&received.message));
        batch
    };
    let (held, others) = (receive().await, q.receive(20).await);
    q.settle(&others[..10], ack).await;
    let receipts = others
        .iter()
        .map(|received| (received.receipt.to_string(), nack(0)));
    let request = SettleRequest {
        receipts: receipts.collect(),
        lenient: false,
        extras: Vec::new(),
    };
    let settle = async || {
        q.api
            .settle(&q.queue, request.clone(), Some("key"))
            .await
            .unwrap()
    };
    let results = settle().await;

    grow(&node, 4).await;
    assert_eq!(receive().await, held);
    assert_eq!(settle().await, results);
    assert!(q.send(messages).await.iter().all(|sent| sent.duplicate));
    q.settle(&held, ack).await;
    let counts: Vec<_> = q
        .drain(ack)
        .await
        .iter()
        .map(|message| message.receive_count)
        .collect();
    assert_eq!(counts, [2; 10]);
    node.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn a_redrive_moves_each_message_once_across_splits() {
    let (node, _) = one_node().await;
    let (q, dlq) = Client::with_dlq(&node, "q", QueueType::Standard, 1).await;
    for first in (0..100).step_by(5) {
        q.send((first..first + 5).map(numbered)).await;
    }
    q.drain(nack).await;
    let id = dlq
        .start_redrive(NewRedrive {
            rate: Some(50),
            ..NewRedrive::default()
        })
        .await
        .id;
    grow(&node, 8).await;
    let counts = dlq.await_redrive(id, finished).await.counts;
    assert_eq!((counts.total, counts.moved), (100, 100));
    assert_eq!(sorted(&q.drain(ack).await), Vec::from_iter(0..100));
    node.shutdown().await;
}
