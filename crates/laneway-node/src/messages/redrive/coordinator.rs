//! Runs redrives on the catalog's leader, and remembers what each one waits for.

use std::collections::BTreeMap;

use laneway_core::ids::{PartitionId, QueueId};
use laneway_core::messages::{AdminAction, OnExpired, QueueAction};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Task;
use super::step::{DeadLetterStep, Step, Stepped};
use crate::api::RequestError;
use crate::background::report_request_error;
use crate::messages::{Error, Messages, REDRIVE_RATE_DEFAULT, RedriveCounts, ResourceId};
use crate::pacing::{self, POLL, Pass};
use crate::routing::{AtLeader, Route};

const BATCHES_PER_SECOND: u32 = 10;

/// What the redrives that this node coordinates wait for.
#[derive(Debug, Default)]
pub(in crate::messages) struct Waits(Mutex<BTreeMap<ResourceId, Option<String>>>);

impl Waits {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<ResourceId, Option<String>>> {
        self.0.lock()
    }
}

/// Asks the catalog's leader what a redrive waits for.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct WaitingFor(pub(in crate::messages) ResourceId);

impl AtLeader<Messages> for WaitingFor {
    const WRITES: bool = false;
    type Answer = Option<String>;

    async fn run(self, owner: &Messages, _: PartitionId) -> Result<Self::Answer, RequestError> {
        Ok(owner.redrive_waits.lock().get(&self.0).cloned().flatten())
    }
}

impl Messages {
    /// Runs until the task is aborted.
    pub(in crate::messages) async fn coordinate_redrives(self) {
        let unfinished = || {
            self.catalog(|catalog| {
                let queues = catalog.redriving();
                queues
                    .filter_map(|queue| Some((queue.queue_id(), queue.redrive?.id)))
                    .collect()
            })
        };
        let revision = || self.replicas.catalog.version().0;
        pacing::coordinate(&self.replicas, revision, unfinished, |(queue, id)| {
            self.drive(queue, id)
        })
        .await;
    }

    /// Steps the partitions in turn until the redrive ends or another node coordinates.
    async fn drive(&self, queue: QueueId, id: ResourceId) {
        let mut pass = Pass::new(&self.router, format!("redrive {id}"), ());
        let mut counts = RedriveCounts::default();
        loop {
            let turn = pass.next().await;
            let Some((rate, on_expired)) = self.coordinated(queue, id) else {
                break;
            };
            let Some((route, ())) = turn else {
                let finish = AdminAction::Change(queue, QueueAction::FinishRedrive(id, counts));
                if let Err(error) = self.administer(None, finish).await {
                    report_request_error(error.code.class(), error);
                    sleep(POLL).await;
                }
                continue;
            };
            let version = self.replicas.catalog.version();
            let step = Step {
                task: Task { queue, id, version },
                messages_max: rate.div_ceil(BATCHES_PER_SECOND),
            };
            match Box::pin(self.send_step(route, step, on_expired)).await {
                Ok(Stepped::Finished(share)) => {
                    counts += share;
                    pass.advance(None, 0, rate);
                }
                Ok(Stepped::Moved(moved)) => pass.advance(Some(()), moved, rate),
                Err(error) => pass.retry(error.code.class(), error.message),
            }
            self.redrive_waits.lock().insert(id, pass.waiting_for());
        }
        self.redrive_waits.lock().remove(&id);
    }

    /// Makes one attempt, so that a partition without a leader does not hold up the others.
    async fn send_step(
        &self,
        route: Route,
        step: Step,
        on_expired: Option<OnExpired>,
    ) -> Result<Stepped, Error> {
        let (router, now) = (&self.router, Instant::now());
        let stepped = match on_expired {
            Some(on_expired) => {
                router
                    .at_route_with(self, now, route, DeadLetterStep { step, on_expired })
                    .await
            }
            None => router.at_route_with(self, now, route, step).await,
        };
        stepped.unwrap_or_else(|error| Err(error.into_error().into()))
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
