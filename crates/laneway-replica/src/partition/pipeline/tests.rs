//! Tests pipelining with entries that stay in flight until the test rejects them.

use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use laneway_core::command::{Command, RequestKey, Sweep};
use laneway_core::ids::{CatalogVersion, PartitionId, QueueId};
use laneway_core::reply::Reply;
use laneway_core::settings::{QueueRow, QueueSettings};
use laneway_core::time::WallTime;
use laneway_storage::dedup::DedupStore;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::Replicas;
use crate::error::RequestError;
use crate::faults::PipelineFaults;
use crate::partition::{Ask, PartitionHandle, PushAsk, PushAskItem};
use crate::snapshot::tests::small_wal_setup;

const QUEUE: QueueId = QueueId(1);

/// Rejects the next entry if it holds a receiver, and reports that once the receiver resolves.
#[derive(Debug, Default)]
struct RejectNext(Mutex<Option<oneshot::Receiver<()>>>);

impl PipelineFaults for RejectNext {
    fn is_eager(&self) -> bool {
        true
    }

    fn reject(&self, group: PartitionId, _: usize) -> Option<BoxFuture<'static, ()>> {
        let when = self.0.lock().take_if(|_| group == PartitionId(0))?;
        Some(when.map(drop).boxed())
    }
}

type Asked = JoinHandle<Result<Reply, RequestError>>;

/// An entry in flight that never reaches the log.
struct Doomed(oneshot::Sender<()>, Asked);

impl Doomed {
    async fn reject(self) {
        drop(self.0);
        assert!(self.1.await.unwrap().unwrap_err().is_no_leader());
    }
}

struct Partition {
    handle: Arc<PartitionHandle>,
    faults: Arc<RejectNext>,
    _node: (Arc<Replicas>, TempDir),
}

impl Partition {
    /// Starts a partition that has one message, at offset 0.
    async fn start(depth: u16) -> Self {
        let (dir, faults) = (tempfile::tempdir().unwrap(), Arc::<RejectNext>::default());
        let mut setup = small_wal_setup(dir.path().join("data"));
        setup.limits.leader_wait_ms = 30_000;
        setup.settings.entries_in_flight_max = depth;
        setup.settings.pipeline_faults = Some(faults.clone());
        let replicas = Replicas::start(setup).await.unwrap();
        let handle = Arc::clone(replicas.partition(PartitionId(0)).unwrap());
        handle.until_serving().await.unwrap();
        handle.ask(Ask::Push(push("first")), 0).await.unwrap();
        Self {
            handle,
            faults,
            _node: (replicas, dir),
        }
    }

    fn ask(&self, ask: Ask) -> Asked {
        let handle = Arc::clone(&self.handle);
        tokio::spawn(async move { Ok(handle.ask(ask, 0).await?.answer) })
    }

    async fn doom(&self, ask: Ask) -> Doomed {
        let (reject, when) = oneshot::channel();
        *self.faults.0.lock() = Some(when);
        let asked = self.ask(ask);
        while self.faults.0.lock().is_some() {
            assert!(!asked.is_finished(), "it was not proposed");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Doomed(reject, asked)
    }

    /// Submits `ask`, and checks that it stays queued after the actor has had many turns to propose it.
    async fn ask_and_see_it_wait(&self, ask: Ask) -> Asked {
        let queued = || self.handle.look(|running| running.driver.queued().len());
        let before = queued().await.unwrap();
        let asked = self.ask(ask);
        for _ in 0..20 {
            queued().await.unwrap();
        }
        assert_eq!(queued().await.unwrap(), before + 1);
        asked
    }
}

fn push(transaction_id: &str) -> PushAsk {
    let mut block = BytesMut::new();
    laneway_storage::codec::push_frame(&mut block, transaction_id, None, None, b"1");
    let queue = QueueRow {
        id: QUEUE,
        name: "q".to_owned(),
        version: CatalogVersion(1),
        settings: QueueSettings {
            dedup_window_seconds: 3_600,
            ..QueueSettings::implicit("q")
        },
        created: WallTime(1),
        listed: true,
    };
    let item = PushAskItem {
        key: (!transaction_id.is_empty()).then(|| DedupStore::key(QUEUE, "a", transaction_id)),
        same_as: None,
        frame_bytes: u32::try_from(block.len()).unwrap(),
    };
    PushAsk {
        request: None,
        first_sent: None,
        queue: Arc::new(queue),
        lane: "a".into(),
        items: vec![item],
        block: block.freeze(),
    }
}

fn sweep() -> Ask {
    Ask::Command(Command::Sweep(Sweep { rows_max: 1 }), Bytes::new())
}

/// The offset of a pushed message, and whether it is a duplicate.
async fn pushed(asked: Asked) -> (u64, bool) {
    match asked.await.unwrap().unwrap() {
        Reply::Pushed(pushed) => (pushed.items[0].offset.0, pushed.items[0].duplicate),
        reply => panic!("{reply:?}"),
    }
}

#[tokio::test]
async fn duplicate_of_a_rejected_push_is_stored() {
    let partition = Partition::start(4).await;
    let doomed = partition.doom(Ask::Push(push("t"))).await;
    let duplicate = partition.ask_and_see_it_wait(Ask::Push(push("t"))).await;
    let later = partition.ask_and_see_it_wait(Ask::Push(push("v"))).await;
    doomed.reject().await;
    assert_eq!(pushed(duplicate).await, (1, false));
    assert_eq!(pushed(later).await, (2, false));
}

#[tokio::test]
async fn entry_behind_a_rejected_one_takes_effect() {
    let partition = Partition::start(4).await;
    let doomed = partition.doom(Ask::Push(push("t"))).await;
    assert_eq!(pushed(partition.ask(Ask::Push(push("u")))).await, (1, false));
    // The first entry is not in the log, or it would have been applied by now. So its keys are dropped.
    assert_eq!(pushed(partition.ask(Ask::Push(push("t")))).await, (2, false));
    doomed.reject().await;
}

#[tokio::test]
async fn retry_waits_for_its_first_attempt() {
    let client_key = RequestKey {
        id: "r".to_owned(),
        part: 0,
        content: 1,
    };
    for request in [client_key, RequestKey::of_gateway((1, 2))] {
        let partition = Partition::start(4).await;
        let attempt = || {
            Ask::Push(PushAsk {
                request: Some(request.clone()),
                ..push("")
            })
        };
        let doomed = partition.doom(attempt()).await;
        let retry = partition.ask_and_see_it_wait(attempt()).await;
        doomed.reject().await;
        assert_eq!(pushed(retry).await, (1, false));
    }
}

#[tokio::test]
async fn duplicate_of_an_applied_push_does_not_wait() {
    let partition = Partition::start(4).await;
    let doomed = partition.doom(Ask::Push(push("t"))).await;
    assert_eq!(pushed(partition.ask(Ask::Push(push("first")))).await, (0, true));
    doomed.reject().await;
}

#[tokio::test]
async fn other_commands_have_the_pipeline_to_themselves() {
    let partition = Partition::start(4).await;
    let doomed = partition.doom(Ask::Push(push("t"))).await;
    let swept = partition.ask_and_see_it_wait(sweep()).await;
    doomed.reject().await;
    swept.await.unwrap().unwrap();

    let mut with_new_settings = push("t");
    Arc::make_mut(&mut with_new_settings.queue).version = CatalogVersion(2);
    for (ask, id, offset) in [(sweep(), "u", 1), (Ask::Push(with_new_settings), "v", 2)] {
        let doomed = partition.doom(ask).await;
        let later = partition.ask_and_see_it_wait(Ask::Push(push(id))).await;
        doomed.reject().await;
        assert_eq!(pushed(later).await, (offset, false));
    }
}

#[tokio::test]
async fn depth_is_limited_by_the_setting() {
    for depth in [1, 3] {
        let partition = Partition::start(depth).await;
        let mut doomed = Vec::new();
        for _ in 0..depth {
            doomed.push(partition.doom(Ask::Push(push(""))).await);
        }
        let next = partition.ask_and_see_it_wait(Ask::Push(push(""))).await;
        for doomed in doomed {
            doomed.reject().await;
        }
        assert_eq!(pushed(next).await, (1, false));
    }
}
