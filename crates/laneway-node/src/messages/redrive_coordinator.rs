//! Pacing redrives, on the catalog's leader.
//!
//! All progress is in the partitions, so a new coordinator starts from nothing, and two at once only go faster.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::internal::OnExpired;
use laneway_core::messages::{AdminAction, QueueAction};
use tokio::time::{Instant, sleep, sleep_until};

use super::redrive::Task;
use super::redrive_step::{DeadLetterStep, Step, Stepped};
use super::{Error, Messages, REDRIVE_RATE_DEFAULT, RedriveCounts, ResourceId};

const BATCHES_PER_SECOND: u32 = 10;

/// How much lost time a redrive makes up for by going faster.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);

const RETRY_PAUSE: Duration = Duration::from_millis(250);

impl Messages {
    /// Runs until the task is aborted.
    pub(super) async fn coordinate_redrives(self) {
        let mut version = self.replicas.catalog.version.subscribe();
        let mut leadership = self.replicas.catalog.leadership.subscribe();
        let mut running = BTreeSet::new();
        let mut drivers = FuturesUnordered::new();
        loop {
            if self.replicas.leads(PartitionId::CATALOG) {
                let active: Vec<_> = self.catalog(|catalog| {
                    catalog
                        .redriving()
                        .filter_map(|queue| Some((queue.queue_id(), queue.redrive?.id)))
                        .collect()
                });
                for (queue, id) in active {
                    if running.insert(id) {
                        drivers.push(self.drive(queue, id).map(move |()| id));
                    }
                }
            }
            tokio::select! {
                biased;
                Some(id) = drivers.next() => { running.remove(&id); }
                _ = version.changed() => {}
                _ = leadership.changed() => {}
            }
        }
    }

    /// Steps the partitions in turn until the redrive ends or another node coordinates.
    async fn drive(&self, queue: QueueId, id: ResourceId) {
        let mut table = self.router.slots();
        let mut routes: VecDeque<_> = table.routes().collect();
        let mut counts = RedriveCounts::default();
        let mut due = Instant::now();
        while let Some((rate, on_expired)) = self.coordinated(queue, id) {
            if table.count() < self.replicas.partition_count() {
                table = self.router.slots();
                (routes, counts) = (table.routes().collect(), RedriveCounts::default());
            }
            let Some(route) = routes.pop_front() else {
                let finish = AdminAction::Change(queue, QueueAction::FinishRedrive(id, counts));
                if let Err(error) = self.administer(None, finish).await {
                    pause_after(id, &error).await;
                }
                continue;
            };
            let task = Task {
                queue,
                id,
                version: self.replicas.catalog.version(),
            };
            let step = Step {
                task,
                messages_max: rate.div_ceil(BATCHES_PER_SECOND),
            };
            let stepped = async {
                let (router, now) = (&self.router, Instant::now());
                match on_expired {
                    Some(on_expired) => {
                        let step = DeadLetterStep { step, on_expired };
                        router.at_route_with(self, now, route, step).await
                    }
                    None => router.at_route_with(self, now, route, step).await,
                }
            };
            let stepped = Box::pin(stepped).await;
            if let Err(error) = &stepped {
                // After a split, the next iteration starts over with the new table.
                self.router.await_new_route(error).await;
            }
            match stepped.unwrap_or_else(|error| Err(error.into_error().into())) {
                Ok(Stepped::Finished(share)) => {
                    counts += share;
                    continue;
                }
                Ok(Stepped::Moved(moved)) => {
                    due += due.elapsed().saturating_sub(CATCH_UP_MAX) + Duration::from_secs(moved) / rate;
                    sleep_until(due).await;
                }
                Err(error) => pause_after(id, &error).await,
            }
            routes.push_back(route);
        }
    }

    /// The redrive's rate and expiry policy, while it is unfinished and this node coordinates it.
    fn coordinated(&self, queue: QueueId, id: ResourceId) -> Option<(u32, Option<OnExpired>)> {
        let options = self.catalog(|catalog| {
            let redrive = catalog
                .redrive(queue, id)
                .ok()
                .filter(|redrive| redrive.finished.is_none())?;
            Some((
                redrive.rate.unwrap_or(REDRIVE_RATE_DEFAULT),
                catalog.on_expired(queue),
            ))
        });
        options.filter(|_| self.replicas.leads(PartitionId::CATALOG))
    }
}

async fn pause_after(redrive: ResourceId, error: &Error) {
    tracing::debug!(%redrive, %error, "redrive step failed");
    sleep(RETRY_PAUSE).await;
}
