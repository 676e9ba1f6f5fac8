//! What receives and pops share when they lease in several partitions at once.
//!
//! A partition is *late* once a request has responded without it. Requests then lease there only if it is
//! their first choice, and wait for it. So it neither holds up the others nor starves.

use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use laneway_core::ids::PartitionId;
use laneway_core::partition::PartitionMachine;
use tokio::time::{Instant, timeout, timeout_at};

use super::Waiters;

/// Leased messages wait for other partitions this many times as long as they took themselves. A remote lease
/// takes two or three times as long as a local one.
const GRACE_FACTOR: u32 = 3;
const GRACE_MIN: Duration = Duration::from_millis(200);

const LATE_FOR: Duration = Duration::from_secs(5);

/// A hint is not worth waiting for a replica that is busy, for example with a snapshot.
const HINT_TIMEOUT: Duration = Duration::from_millis(20);

/// Lets a request respond without its slow partitions.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cutoff {
    /// When the request began to lease.
    pub(crate) started: Instant,
    pub(crate) has_messages: bool,
}

impl Cutoff {
    fn deadline(self) -> Instant {
        Instant::now() + GRACE_MIN.max(self.started.elapsed() * GRACE_FACTOR)
    }
}

/// Takes an even part of `spare` for the first of `parts`. More may be ready by the time a lease arrives.
pub(crate) fn take_spare(spare: &mut u32, parts: usize) -> u32 {
    let part = spare.div_ceil(u32::try_from(parts).unwrap_or(u32::MAX));
    *spare -= part;
    part
}

impl Waiters {
    pub(crate) fn is_late(&self, partition: PartitionId) -> bool {
        self.late
            .lock()
            .get(&partition)
            .is_some_and(|since| since.elapsed() < LATE_FOR)
    }

    /// Reads this node's replica, which may lag. `None` if there is none, or it is busy.
    pub(crate) async fn local_hint<T: Send + 'static>(
        &self,
        partition: PartitionId,
        read: impl FnOnce(&PartitionMachine) -> T + Send + 'static,
    ) -> Option<T> {
        let look = self
            .replicas
            .partition(partition)?
            .look(move |running| read(&running.machine));
        timeout(HINT_TIMEOUT, look).await.ok()?.ok()
    }

    /// Runs the leases at once, and returns their outputs in order. One that misses the cutoff has none: it
    /// is dropped, which releases its messages.
    pub(crate) async fn join_leases<T: Send>(
        &self,
        leases: Vec<(PartitionId, BoxFuture<'_, T>)>,
        mut cutoff: Option<Cutoff>,
        has_messages: fn(&T) -> bool,
    ) -> Vec<Option<T>> {
        let mut partitions = Vec::new();
        let mut outputs = Vec::new();
        let mut running = FuturesUnordered::new();
        for (at, (partition, lease)) in leases.into_iter().enumerate() {
            cutoff = cutoff.filter(|_| !self.is_late(partition));
            partitions.push(partition);
            outputs.push(None);
            running.push(async move { (at, lease.await) });
        }
        let mut deadline = cutoff.filter(|it| it.has_messages).map(Cutoff::deadline);
        while !running.is_empty() {
            let next = match deadline {
                Some(deadline) => timeout_at(deadline, running.next()).await.unwrap_or(None),
                None => running.next().await,
            };
            let Some((at, output)) = next else { break };
            if deadline.is_none() && has_messages(&output) {
                deadline = cutoff.map(Cutoff::deadline);
            }
            outputs[at] = Some(output);
        }
        for (partition, output) in partitions.into_iter().zip(&outputs) {
            if output.is_none() {
                self.late.lock().insert(partition, Instant::now());
            }
        }
        outputs
    }
}
