//! Stops a growth as early as is safe.
//!
//! A split that was sent to its parent may commit at any later time, so the growth must stay open until that
//! split is published. The coordinator therefore records each split before it sends it. It then rewrites the
//! growth's entry, so that of it and a concurrent cancellation only one succeeds.

use laneway_core::ids::PartitionId;
use laneway_core::slots;
use laneway_replica::catalog::GROWTH_TABLE;
use laneway_storage::codec;

use super::{Growth, Obstacle, conflict};
use crate::api::RequestError;
use crate::cluster::operation::{Operation, OperationId};
use crate::registry::{Table, Write, tables};

/// Holds under key 0 the partition count that the splits sent so far lead to.
const SENT_TABLE: Table = tables::SPLITS_SENT;

impl Growth {
    /// The running growth, as this node's replica of the catalog has it.
    pub(crate) async fn operation(&self) -> Option<Operation> {
        let growth = Some(self.read().1).filter(|growth| growth.is_running())?;
        let router = &self.router;
        let obstacle = match router.why_unavailable(PartitionId::CATALOG) {
            Some(reason) => Some(reason),
            None => router
                .at_group_with(self, router.leader_deadline(), PartitionId::CATALOG, Obstacle)
                .await
                .unwrap_or_else(|error| Some(error.message)),
        };
        let stop = earliest_stop(growth.count, self.sent());
        Some(Operation {
            id: OperationId::Grow,
            node: None,
            waiting_for: obstacle
                .unwrap_or_else(|| format!("{} split(s) left", growth.target - growth.count)),
            on_cancel: (stop < growth.target).then(|| stops_at(stop, growth)),
        })
    }

    pub(crate) async fn cancel(&self) -> Result<Operation, RequestError> {
        loop {
            self.registry.sync(GROWTH_TABLE).await?;
            let operation = self.operation().await;
            let (revision, growth) = self.read();
            let Some(operation) = operation.filter(|_| growth.is_running()) else {
                return Err(OperationId::Grow.not_running());
            };
            let target = earliest_stop(growth.count, self.sent());
            if target == growth.target {
                return Err(conflict(format!(
                    "the last split has begun and must finish; it waits for this: {}",
                    operation.waiting_for
                )));
            }
            if self.write(revision, slots::Growth { target, ..growth }).await? {
                let on_cancel = Some(stops_at(target, growth));
                return Ok(Operation {
                    on_cancel,
                    ..operation
                });
            }
        }
    }

    /// Call before a growth starts. Without a record, the next split must be taken as sent.
    pub(super) async fn prepare_cancellation(&self, now: slots::Growth) -> Result<(), RequestError> {
        if now.is_running() || self.sent().is_some() {
            return Ok(());
        }
        self.record_sent(now.count).await
    }

    /// Call before sending the next split. Returns the growth's new revision, or `None` if the growth has
    /// changed since `revision`.
    pub(super) async fn begin_split(
        &self,
        revision: u64,
        growth: slots::Growth,
    ) -> Result<Option<u64>, RequestError> {
        // A split that is tried again needs no further writes, unless they were interrupted or the target has
        // changed.
        let is_recorded = self.sent() > Some(growth.count);
        if is_recorded && *self.begun.borrow() == Some(revision) {
            return Ok(Some(revision));
        }
        self.record_sent(growth.count + 1).await?;
        if !self.write(revision, growth).await? {
            return Ok(None);
        }
        let (revision, now) = self.read();
        let begun = (now == growth).then_some(revision);
        self.begun.send_replace(begun);
        Ok(begun)
    }

    fn sent(&self) -> Option<u16> {
        codec::decode(&self.registry.get(SENT_TABLE, 0)?.value).ok()
    }

    /// Only ever raises the record, because a former coordinator may get here late.
    async fn record_sent(&self, count: u16) -> Result<(), RequestError> {
        loop {
            let revision = self.registry.get(SENT_TABLE, 0).map_or(0, |entry| entry.revision);
            if self.sent() >= Some(count) {
                return Ok(());
            }
            let write = Write {
                table: SENT_TABLE,
                key: 0,
                value: Some(codec::encode(&count).into()),
                if_revision: Some(revision),
                ttl_seconds: None,
            };
            if self.registry.write(write).await?.is_err() {
                self.registry.sync(SENT_TABLE).await?;
            }
        }
    }
}

/// The lowest partition count that leaves no sent split unpublished.
fn earliest_stop(count: u16, sent: Option<u16>) -> u16 {
    if sent.is_some_and(|sent| sent <= count) {
        count
    } else {
        count + 1
    }
}

fn stops_at(count: u16, growth: slots::Growth) -> String {
    format!(
        "the growth stops at {count} partitions instead of {}",
        growth.target
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_stops_only_after_a_split_that_may_have_been_sent() {
        assert_eq!(
            [None, Some(3), Some(4), Some(5)].map(|sent| earliest_stop(4, sent)),
            [5, 4, 4, 5]
        );
    }

    #[test]
    fn record_is_golden() {
        assert_eq!(codec::encode(&5u16), [1, 5]);
    }
}
