//! Follows the rotation of keys as `docs/security.md` describes it.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_archive::restore::restore;
use laneway_archive::{ArchiveSettings, Archiver, Chain, Error, Key, MemoryStore};
use laneway_core::messages::Flag;
use laneway_core::messages::jobs::JobId;
use laneway_node::follower::Target;
use laneway_node::messages::{
    DEFAULT_PROJECT, NewMessage, NewQueue, Outgoing, QueueRef, ReceiveRequest, SettleAction, SettleRequest,
};
use laneway_node::test_util::eventually;
use laneway_node::{EncryptionKey, ErrorClass, Node};
use laneway_storage::vfs::SimVfs;
use tokio::time::sleep;

use super::site::{INTERVAL, Source, chain, process, serve, target};

const OLD: EncryptionKey = EncryptionKey([1; 32]);
const NEW: EncryptionKey = EncryptionKey([2; 32]);
const KEEP_SECONDS: u32 = 60;

fn with_keys(disk: &SimVfs, keys: &[EncryptionKey]) -> Target {
    let mut target = target(disk);
    target.config.encryption_keys = keys.to_vec();
    target
}

async fn create_queue(node: &Node) {
    let mut queue = NewQueue {
        project: DEFAULT_PROJECT.into(),
        name: "jobs".into(),
        ..NewQueue::default()
    };
    queue.settings.set_flag(Flag::Encrypted, true);
    eventually(async || node.message_queues().create_queue(queue.clone(), None).await.ok()).await;
}

async fn send_job(node: &Node) -> JobId {
    let message = NewMessage {
        body: "input".into(),
        ..NewMessage::default()
    };
    let job = Outgoing {
        message,
        keep_seconds: Some(KEEP_SECONDS),
        ..Outgoing::default()
    };
    let queue = QueueRef::new(DEFAULT_PROJECT, "jobs");
    let sent = node.message_queues().send(&queue, vec![job], None);
    sent.await.unwrap().remove(0).unwrap().job.unwrap()
}

async fn finish_job(node: &Node) {
    let (api, queue) = (node.message_queues(), QueueRef::new(DEFAULT_PROJECT, "jobs"));
    let request = ReceiveRequest {
        messages_max: 1,
        ..ReceiveRequest::default()
    };
    let received = eventually(async || api.receive(&queue, request.clone(), None).await.unwrap().pop()).await;
    let ack = SettleRequest {
        receipts: vec![(received.receipt.to_string(), SettleAction::Ack)],
        lenient: false,
        extras: Vec::new(),
    };
    let acked = api
        .settle(
            &queue,
            SettleRequest {
                extras: vec![laneway_node::messages::Extras::of_value(Some("result".into()))],
                ..ack
            },
            None,
        )
        .await;
    assert!(acked.unwrap()[0].is_ok());
}

async fn result_of(node: &Node, job: JobId) -> Result<Bytes, ErrorClass> {
    let status = node
        .jobs()
        .job(DEFAULT_PROJECT, job, 0, Box::pin(pending()))
        .await;
    status
        .map(|status| status.result.unwrap())
        .map_err(|error| error.class)
}

#[test]
fn results_stay_readable_through_a_rotation_and_in_a_restore_of_an_earlier_time() {
    process(async {
        let store = MemoryStore::default();
        let source = Source::start(&store, with_keys(&SimVfs::new(), &[NEW, OLD])).await;
        let node = &source.node;
        create_queue(node).await;
        // Only the result has the old key, as when the job's body is long gone.
        let early = send_job(node).await;
        node.set_encryption_keys(&[OLD, NEW]);
        finish_job(node).await;
        let before = source.archived().await;

        node.set_encryption_keys(&[NEW, OLD]);
        assert_eq!(result_of(node, early).await.unwrap(), "result");
        sleep(Duration::from_secs(KEEP_SECONDS.into())).await;
        eventually(async || (result_of(node, early).await == Err(ErrorClass::NotFound)).then_some(())).await;
        let late = send_job(node).await;
        finish_job(node).await;
        node.set_encryption_keys(&[NEW]);
        assert_eq!(result_of(node, late).await.unwrap(), "result");

        let disk = SimVfs::new();
        let restored = restore(&chain(&store), with_keys(&disk, &[NEW]), Some(before)).await;
        let problem = restored.unwrap().key_problem.unwrap();
        assert!(problem.contains("is missing"), "{problem}");
        let disk = SimVfs::new();
        let restored = restore(&chain(&store), with_keys(&disk, &[NEW, OLD]), Some(before)).await;
        assert_eq!(restored.unwrap().key_problem, None);
        let copy = serve(with_keys(&disk, &[NEW, OLD])).await;
        assert_eq!(result_of(&copy, early).await.unwrap(), "result");
    });
}

#[test]
fn archive_key_rotates_with_a_new_prefix() {
    process(async {
        let mut serving = with_keys(&SimVfs::new(), &[NEW]);
        let mut settings = ArchiveSettings::new("file:///unused");
        settings.interval = INTERVAL;
        serving.config.settings.archive_hold_bytes_max = Some(settings.hold_bytes_max);
        let node = serve(serving).await;
        create_queue(&node).await;
        let prefixes = [MemoryStore::default(), MemoryStore::default()];
        let open = |prefix: usize, key: u8| {
            Chain::new(Arc::new(prefixes[prefix].clone()), Key::new(&[key; 32]).ok())
        };
        let mut jobs = Vec::new();
        for (url, chain) in [("file:///a", open(0, b'a')), ("file:///b", open(1, b'b'))] {
            settings.url = url.to_owned();
            jobs.push(send_job(&node).await);
            finish_job(&node).await;
            let _archiver = Archiver::start(node.clone(), chain.clone(), &settings, false).await;
            eventually(async || chain.plan(None).await.ok()).await;
        }

        assert!(matches!(
            open(0, b'b').plan(None).await,
            Err(Error::WrongKey { .. })
        ));
        for (chain, jobs) in [(open(0, b'a'), &jobs[..1]), (open(1, b'b'), &jobs[..])] {
            let disk = SimVfs::new();
            restore(&chain, with_keys(&disk, &[NEW]), None).await.unwrap();
            let copy = serve(with_keys(&disk, &[NEW])).await;
            for job in jobs {
                assert_eq!(result_of(&copy, *job).await.unwrap(), "result");
            }
        }
    });
}
