//! The archiver is killed at each step of uploading and deleting, and every listed time restores.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use bytes::Bytes;
use laneway_archive::{Body, Chain, Created, Error, Fault, MemoryStore, Operation, Store};

use crate::writer::{History, Writer, assert_listed_times_restore, at, names, on_every_store, ranges};

/// Uploads, a gap, a promotion, and retention after each.
async fn life(mut writer: Writer) -> Result<(), Error> {
    writer.base(0).await?;
    writer.points([10]).await?;
    let base = writer.upload_base(15).await?;
    writer.points([20, 30]).await?;
    writer.win(15, base).await?;
    writer.retain(30, 10).await?;
    writer.restart_at(50);
    let base = writer.upload_base(50).await?;
    writer.points([60]).await?;
    writer.win(50, base).await?;
    writer.win(60, Body::HandOver).await?;
    let mut next = writer.promote(2, 70).await?;
    next.points([80]).await?;
    next.retain(80, 25).await?;
    next.retain(80, 5).await
}

/// Checks the archive after every write, which is the state that a kill at that step leaves.
#[derive(Debug)]
struct Checked {
    store: Arc<dyn Store>,
    history: History,
    steps: tokio::sync::Mutex<usize>,
}

impl Checked {
    async fn step<T>(&self, write: impl Future<Output = T>) -> T {
        let mut steps = self.steps.lock().await;
        let result = write.await;
        assert_listed_times_restore(&Chain::new(Arc::clone(&self.store), None), &self.history).await;
        *steps += 1;
        result
    }
}

#[async_trait]
impl Store for Checked {
    async fn create(&self, name: &str, object: Bytes) -> Result<Created, Error> {
        self.step(self.store.create(name, object)).await
    }

    async fn get(&self, name: &str) -> Result<Option<Bytes>, Error> {
        self.store.get(name).await
    }

    async fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>, Error> {
        self.store.list(prefix, after, limit).await
    }

    async fn delete(&self, name: &str) -> Result<(), Error> {
        self.step(self.store.delete(name)).await
    }
}

#[tokio::test]
async fn every_listed_time_restores_after_each_step() {
    on_every_store(async |store| {
        let (history, steps) = (History::default(), 0.into());
        let checked = Arc::new(Checked {
            store,
            history,
            steps,
        });
        let chain = Chain::new(checked.clone(), None);
        let history = Arc::clone(&checked.history);
        life(Writer {
            history,
            ..Writer::new(chain.clone(), 1)
        })
        .await
        .unwrap();
        assert_eq!(ranges(&chain).await, [(at(70), at(80))]);
        assert!(*checked.steps.lock().await > 30);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn successor_goes_on_and_cleans_up_after_a_kill_at_each_step() {
    for kill_at in 0.. {
        let store = MemoryStore::default();
        let (doomed, writes) = (store.handle(), AtomicUsize::new(0));
        doomed.set_faults(move |operation, _| {
            let is_write = matches!(operation, Operation::Create | Operation::Delete);
            let done = writes.fetch_add(is_write.into(), Ordering::Relaxed);
            (done > kill_at).then_some(Fault::Refused)
        });
        let first = Writer::new(Chain::new(Arc::new(doomed), None), 1);
        let history = Arc::clone(&first.history);
        if life(first).await.is_ok() {
            assert!(kill_at > 30);
            return;
        }
        let chain = Chain::new(Arc::new(store.clone()), None);
        assert_listed_times_restore(&chain, &history).await;

        let head = chain.head().await.unwrap();
        let cluster = head.owner().unwrap_or(1);
        let mut next = Writer {
            head,
            history,
            ..Writer::new(chain.clone(), cluster)
        };
        next.restart_at(5000);
        next.base(5000).await.unwrap();
        next.points(5001..=5010).await.unwrap();
        next.base(5011).await.unwrap();
        next.points([5012]).await.unwrap();
        next.retain(5012, 1).await.unwrap();
        assert_eq!(ranges(&chain).await, [(at(5011), at(5012))]);
        assert_listed_times_restore(&chain, &next.history).await;
        assert_eq!(names(&store, "bases/").await.len(), 1, "{kill_at}");
        assert_eq!(
            names(&store, "chain/").await.len() as u64,
            2 + (cluster - 1),
            "{kill_at}"
        );
        assert_eq!(names(&store, "points/").await.len(), 8, "{kill_at}");
    }
}
