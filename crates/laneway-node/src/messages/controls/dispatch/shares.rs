//! The catalog's record of a limited queue: its latest dispatcher, and how many messages each partition may
//! have in flight.
//!
//! **Invariant.** No grant takes a partition above its recorded share, and a share is lowered only once its
//! partition is fenced. So a dispatcher that cannot reach a partition counts its share as used, and grants
//! the rest.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use laneway_core::ids::QueueId;
use laneway_core::registry::{Table, Write, tables};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::ledger::Ledger;
use super::{Dispatcher, Error, Messages, retry};
use crate::registry::Registry;
use crate::routing::RouteTable;

const TABLE: Table = tables::QUEUE_SHARES;

/// A raised share that goes unused for this long is given back.
const LOWER_AFTER: Duration = Duration::from_millis(500);

/// A queue's first record deletes up to this many of deleted queues, so that they cannot fill the table.
const ORPHANS_PER_WRITE: usize = 4;

/// The stored form.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Row {
    epoch: u64,
    owner: u64,
    /// By partition. Empty if the queue has only a rate.
    shares: Vec<u64>,
}

fn unrecorded(error: impl std::fmt::Display) -> Error {
    retry(format!(
        "the queue's limits cannot be kept without the catalog: {error}"
    ))
}

impl Messages {
    /// Makes a new ledger the queue's dispatcher, with the shares of its predecessor.
    pub(super) async fn claim_shares(
        &self,
        dispatcher: &Dispatcher,
        queue: QueueId,
        table: &RouteTable,
    ) -> Result<(), Error> {
        self.share_registry().sync(TABLE).await.map_err(unrecorded)?;
        let (old, revision) = self.read_shares(queue)?.unzip();
        let recorded = old.as_ref().map_or(&[][..], |old| &old.shares);
        let count = u16::try_from(recorded.len()).map_err(unrecorded)?;
        if count > table.count() {
            return Err(retry("the queue's partitions were split; retry"));
        }
        if old.is_none() {
            self.delete_orphaned_shares().await?;
        }
        let row = dispatcher.with_ledger(|ledger| {
            // Both halves of a split count the whole share, because either may have its messages.
            let share_of = |id| recorded.get(usize::from(table.predecessor(id, count).0)).copied();
            let shares = ledger.inherit(old.as_ref().map(|old| old.epoch), share_of);
            Row {
                epoch: ledger.token.epoch,
                owner: ledger.token.owner,
                shares,
            }
        });
        self.write_shares(queue, Some(&row), revision.unwrap_or(0))
            .await?;
        dispatcher.with_ledger(|ledger| ledger.is_claimed = true);
        Ok(())
    }

    /// Fails if another dispatcher has claimed the queue, which the partitions that this one reaches may not
    /// show.
    pub(super) async fn confirm_claim(&self, dispatcher: &Dispatcher, queue: QueueId) -> Result<(), Error> {
        self.share_registry().sync(TABLE).await.map_err(unrecorded)?;
        self.own_shares(dispatcher, queue).map(drop)
    }

    pub(super) async fn set_shares(
        &self,
        dispatcher: &Dispatcher,
        queue: QueueId,
        shares: Vec<u64>,
    ) -> Result<(), Error> {
        let (row, revision) = self.own_shares(dispatcher, queue)?;
        let row = Row { shares, ..row };
        // The write may take effect even if it fails, so lower shares apply before it and higher ones after
        // it.
        dispatcher.with_ledger(|ledger| ledger.set_shares(&row.shares, u64::min));
        self.write_shares(queue, Some(&row), revision).await?;
        dispatcher.with_ledger(|ledger| ledger.set_shares(&row.shares, u64::max));
        Ok(())
    }

    /// Gives raised shares back once they are unused, also if no receive follows. The caller has the turn.
    pub(super) fn watch_shares(&self, dispatcher: &Arc<Dispatcher>, queue: QueueId) {
        if !dispatcher.with_ledger(|ledger| ledger.has_borrowed())
            || dispatcher.is_watched.swap(true, Relaxed)
        {
            return;
        }
        let (owner, dispatcher) = (self.clone(), Arc::clone(dispatcher));
        tokio::spawn(async move {
            loop {
                sleep(LOWER_AFTER).await;
                let _turn = dispatcher.turn.lock().await;
                if !matches!(owner.lower_shares(&dispatcher, queue).await, Ok(true)) {
                    dispatcher.is_watched.store(false, Relaxed);
                    return;
                }
            }
        });
    }

    /// Returns whether there may be more to give back later.
    async fn lower_shares(&self, dispatcher: &Dispatcher, id: QueueId) -> Result<bool, Error> {
        let (queue, table) = (
            self.catalog(|catalog| catalog.queue(id).cloned()),
            self.router.slots(),
        );
        let Some(queue) = queue.filter(|queue| self.may_dispatch(queue, &table)) else {
            return Ok(false);
        };
        dispatcher.with_ledger(|ledger| {
            if !self.is_current(ledger, &queue, &table) {
                *ledger = self.new_ledger(Some(ledger), &queue, &table);
            }
        });
        let responses = Box::pin(self.survey(dispatcher, &queue, &table)).await?;
        if let Some(shares) = dispatcher.with_ledger(Ledger::lowered_shares) {
            self.set_shares(dispatcher, id, shares).await?;
        }
        Ok(responses > 0 && dispatcher.with_ledger(|ledger| ledger.has_borrowed()))
    }

    /// The record and its revision, unless it is another dispatcher's.
    fn own_shares(&self, dispatcher: &Dispatcher, queue: QueueId) -> Result<(Row, u64), Error> {
        let stored = self.read_shares(queue)?;
        dispatcher.with_ledger(|ledger| {
            let token = ledger.token;
            let own = stored.filter(|(row, _)| (row.epoch, row.owner) == (token.epoch, token.owner));
            own.ok_or_else(|| {
                ledger.superseded_by.get_or_insert(token.epoch);
                retry("another node dispatches the queue by now; retry")
            })
        })
    }

    fn read_shares(&self, queue: QueueId) -> Result<Option<(Row, u64)>, Error> {
        let entry = self.share_registry().get(TABLE, queue.0.into());
        let decoded = entry.map(|entry| codec::decode(&entry.value).map(|row| (row, entry.revision)));
        decoded.transpose().map_err(unrecorded)
    }

    async fn write_shares(&self, queue: QueueId, row: Option<&Row>, revision: u64) -> Result<(), Error> {
        let write = Write {
            table: TABLE,
            key: queue.0.into(),
            value: row.map(|row| codec::encode(row).into()),
            if_revision: row.map(|_| revision),
            ttl_seconds: None,
        };
        let written = self.share_registry().write(write).await;
        written.map_err(unrecorded)?.map_err(unrecorded)
    }

    /// A queue's id is never reused, so its record ends with it.
    async fn delete_orphaned_shares(&self) -> Result<(), Error> {
        let orphans: Vec<_> = {
            let catalog = self.replicas.catalog.machine();
            let keys = catalog.registry_entries(TABLE).map(|(key, _)| key);
            let queues = keys.filter_map(|key| u64::try_from(key).ok().map(QueueId));
            let orphans = queues.filter(|queue| catalog.messages().queue(*queue).is_none());
            orphans.take(ORPHANS_PER_WRITE).collect()
        };
        for queue in orphans {
            self.write_shares(queue, None, 0).await?;
        }
        Ok(())
    }

    fn share_registry(&self) -> Registry {
        Registry {
            router: Arc::clone(&self.router),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_is_golden() {
        let row = Row {
            epoch: 7,
            owner: 8,
            shares: vec![2, 5],
        };
        let stored = b"\x01\x07\x08\x02\x02\x05";
        assert_eq!(codec::encode(&row), stored);
        assert_eq!(codec::decode::<Row>(stored).unwrap(), row);
    }
}
