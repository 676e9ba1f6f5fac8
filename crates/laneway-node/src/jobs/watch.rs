//! Telling a worker promptly that a job which it runs was cancelled.

use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};
use laneway_core::ids::{QueueId, Slot};
use laneway_core::messages::jobs::JobId;
use tokio::time::{sleep, timeout};

use super::Jobs;
use crate::messages::leader::Indexed;
use crate::messages::records::running::ReadRunning;
use crate::messages::{Error, QueueRef, validate};

/// A node without a replica must renew its subscriptions to ends this often.
const RENEWAL_PAUSE: Duration = Duration::from_secs(2);

/// The pause between reads while no signal can be expected.
const POLL_PAUSE: Duration = Duration::from_millis(500);

impl Jobs {
    /// Waits until some of these deliveries have ended, and returns their indexes. It changes nothing, and
    /// may miss an end, which the next renewal then finds.
    pub fn watch<'a>(
        &'a self,
        queue: &'a QueueRef,
        receipts: &'a [String],
        wait_seconds: u32,
        stop: BoxFuture<'a, ()>,
    ) -> BoxFuture<'a, Result<Vec<usize>, Error>> {
        Box::pin(async move {
            validate::batch("receipts", receipts.len())?;
            validate::range("waitTime", wait_seconds, 1..=*validate::WAIT_SECONDS.end())?;
            let queue = self.messages.resolve(queue).await?.queue_id();
            let (table, mut parts) = (self.router.slots(), BTreeMap::<_, Vec<Indexed>>::new());
            for (index, text) in receipts.iter().enumerate() {
                let malformed = |_| Error::invalid(format!("receipts[{index}] is not a receipt"));
                let item: Indexed = (index, text.parse().map_err(malformed)?);
                parts
                    .entry(table.owner(item.1.position.lane.slot()))
                    .or_default()
                    .push(item);
            }
            let _parking = self.waiters.parking_slot()?;
            // A partition that is down must not hold up the others.
            let watches = parts.values().map(|part| Box::pin(self.until_lost(queue, part)));
            let first = select_all(watches.collect::<Vec<_>>());
            Ok(tokio::select! {
                biased;
                (lost, ..) = first => lost,
                () = stop => Vec::new(),
                () = sleep(Duration::from_secs(wait_seconds.into())) => Vec::new(),
            })
        })
    }

    /// The receipts are of one partition.
    async fn until_lost(&self, queue: QueueId, part: &[Indexed]) -> Vec<usize> {
        let slot = part[0].1.position.lane.slot();
        let mut jobs: Option<Vec<JobId>> = None;
        // A follower can signal an end before the leader has applied it, and no second signal follows.
        let mut has_seen_end = false;
        loop {
            let partition = self.replicas.handle(self.router.partition_of_slot(slot));
            let ids = jobs.as_deref().unwrap_or_default();
            let ends = partition
                .iter()
                .flat_map(|it| ids.iter().map(|id| it.ends.watch(id.0)));
            let mut ends: Vec<_> = ends.collect();
            let mut is_signalled =
                !has_seen_end && partition.is_some() && self.subscribe_ends(slot, ids).await;
            let read = ReadRunning {
                queue,
                receipts: part.iter().map(|(_, receipt)| (*receipt, false)).collect(),
                bytes_max: 0,
            };
            let Ok(found) = self.router.at_slot(slot, read).await else {
                sleep(POLL_PAUSE).await;
                continue;
            };
            let lost = part.iter().zip(&found).filter(|(_, found)| found.is_err());
            let lost = Vec::from_iter(lost.map(|((index, _), _)| *index));
            if !lost.is_empty() {
                return lost;
            }
            // An end before its signal was awaited shows in the second read.
            if jobs.is_none() {
                jobs = Some(found.into_iter().flatten().flatten().map(|job| job.id).collect());
                continue;
            }
            if ids.is_empty() {
                return pending().await;
            }
            while is_signalled {
                let any = select_all(ends.iter_mut().map(|end| Box::pin(end.ended())));
                if timeout(RENEWAL_PAUSE, any).await.is_ok() {
                    has_seen_end = true;
                    break;
                }
                is_signalled = self.subscribe_ends(slot, ids).await;
            }
            if !is_signalled {
                sleep(POLL_PAUSE).await;
            }
        }
    }

    async fn subscribe_ends(&self, slot: Slot, ids: &[JobId]) -> bool {
        for id in ids {
            if !self.waiters.subscribe_end(slot, id.0).await {
                return false;
            }
        }
        true
    }
}
