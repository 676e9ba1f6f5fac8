//! The store of a run, and its faults.

use std::sync::Arc;
use std::time::Duration;

use laneway_archive::{ArchiveSettings, Chain, Fault, MemoryStore};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::Client;
use crate::sim::machine::Archive;
use crate::workload::Broker;

#[derive(Clone, Copy, Debug)]
enum Health {
    Working,
    Flaky,
    Down,
}

#[derive(Debug)]
pub(in crate::sim) struct Bucket {
    store: MemoryStore,
    faults: Arc<Mutex<(Health, StdRng)>>,
    seed: u64,
    /// How long the faults last.
    pub(super) duration: Duration,
    pub(super) hands_over: bool,
    /// The nodes have little memory, and the workload fills it.
    pub(in crate::sim) fills_memory: bool,
}

impl Bucket {
    pub(in crate::sim) fn new(seed: u64, seconds: u64) -> Self {
        Self {
            store: MemoryStore::default(),
            faults: Arc::new(Mutex::new((Health::Working, StdRng::seed_from_u64(seed)))),
            seed,
            duration: Duration::from_secs(seconds),
            hands_over: seed.is_multiple_of(2),
            fills_memory: matches!(seed % 8, 3 | 4),
        }
    }

    /// The archive as a node sees it, with faults.
    pub(in crate::sim) fn for_node(&self) -> Archive {
        let (store, faults) = (self.store.handle(), Arc::clone(&self.faults));
        store.set_faults(move |_, _| {
            let (health, rng) = &mut *faults.lock();
            let delay = Duration::from_millis(rng.random_range(100..1_500));
            Some(match (health, rng.random_range(0..12)) {
                (Health::Down, _) | (Health::Flaky, 0) => Fault::Refused,
                (Health::Flaky, 1) => Fault::LostResponse,
                (Health::Flaky, 2) => Fault::Late(delay),
                (Health::Flaky, 3) => Fault::Slow(delay),
                _ => Fault::Slow(delay / 10),
            })
        });
        let mut settings = ArchiveSettings::new("memory");
        settings.interval = Duration::from_secs(1);
        settings.base_every = Duration::from_secs(8);
        settings.retain = (self.seed % 4 >= 2).then_some(self.duration);
        if self.seed.is_multiple_of(3) {
            // So little that an outage of the store breaks the chain.
            settings.hold_bytes_max = 1;
        }
        let chain = Chain::new(Arc::new(store), None);
        Archive { chain, settings }
    }

    /// The archive without faults.
    pub(super) fn chain(&self) -> Chain {
        Chain::new(Arc::new(self.store.handle()), None)
    }

    /// Breaks and repairs the store until the faults end.
    pub(super) async fn disturb(&self, mut client: Client) {
        while client.broker.may_work().await {
            let (health, name) = match client.rng.random_range(0..5) {
                0 => (Health::Down, "store down"),
                1 | 2 => (Health::Flaky, "store flaky"),
                _ => (Health::Working, "store working"),
            };
            self.faults.lock().0 = health;
            client.broker.shared.count(name);
            client.pause(500..=4_000).await;
        }
        self.faults.lock().0 = Health::Working;
    }

    /// No node reaches the store from now on.
    pub(super) fn cut_off(&self) {
        self.faults.lock().0 = Health::Down;
    }
}
