//! Rate limits of consumer groups.
//!
//! Rates are registry entries, and each has a token bucket in the memory of one partition's leader. A pop
//! reserves tokens before it claims, and spends them just before it responds. Only spending enforces the
//! rate: a pop that is refused then releases its claim. So it does no harm if a reservation expires, or is
//! lost with its leader or in a split.

mod bucket;
mod grant;
pub(crate) mod leader;

use std::collections::BTreeMap;

use laneway_core::catalog::CatalogMachine;
use laneway_core::ids::{QueueId, Slot};
use laneway_core::messages::limits::Rate;
use laneway_core::registry::{Entry, Table, Write, tables};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::Lanes;
use super::controls::LaneControls;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::registry::Registry;
use bucket::Throttling;
pub(super) use grant::{Grant, Permit};
use leader::ReadThrottling;

const TABLE: Table = tables::GROUP_RATES;

/// Setting a rate deletes up to this many entries of deleted queues, so that they cannot fill the table.
const ORPHANS_PER_WRITE: usize = 4;

/// What a node keeps in memory for rates.
#[derive(Debug, Default)]
pub(super) struct Shared {
    terms: leader::Terms,
    lines: grant::Lines,
}

/// A consumer group's rate on one queue.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct GroupRate {
    pub queue: String,
    pub group: String,
    pub rate: Rate,
    /// The rate held a pop back within the last second.
    pub throttled: bool,
    /// Counted from the last change of the bucket's leader. `None` if that leader does not respond.
    pub throttled_us: Option<u64>,
}

/// The key of a registry entry and of its bucket: the queue's id, then the hash of the group's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Key(u128);

impl Key {
    fn new(queue: QueueId, group: &str) -> Self {
        Self(u128::from(queue.0) << 64 | u128::from(xxh3_64(group.as_bytes())))
    }

    fn queue(self) -> QueueId {
        QueueId((self.0 >> 64) as u64)
    }
}

/// The stored form.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Row {
    group: String,
    rate: Rate,
}

impl Row {
    /// A burst follows the row.
    fn encode(&self) -> Vec<u8> {
        match self.rate.burst {
            Some(burst) => codec::encode(&(self, burst)),
            None => codec::encode(self),
        }
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        codec::decode(bytes).ok().or_else(|| {
            let (Self { group, rate }, burst) = codec::decode::<(Self, u32)>(bytes).ok()?;
            let rate = rate.with_burst(Some(burst));
            Some(Self { group, rate })
        })
    }
}

/// A rate as a gateway read it. It travels with each request, because the leader's replica of the catalog may
/// lag.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
struct Limit {
    key: Key,
    slot: Slot,
    rate: Rate,
    revision: u64,
}

impl Limit {
    fn read(catalog: &CatalogMachine, queue: QueueId, group: &str) -> Option<Self> {
        let key = Key::new(queue, group);
        let entry = live_entry(catalog, key)?;
        Some(Self {
            key,
            slot: Slot::of(queue, group),
            rate: Row::decode(&entry.value)?.rate,
            revision: entry.revision,
        })
    }
}

/// A queue's id is never reused, so its rates end with it.
fn live_entry(catalog: &CatalogMachine, key: Key) -> Option<&Entry> {
    let entry = catalog.registry_entry(TABLE, key.0)?;
    catalog.queue_by_id(key.queue()).map(|_| entry)
}

impl LaneControls {
    /// Sets or removes a group's rate. The group need not exist.
    pub async fn set_rate(&self, queue: &str, group: &str, rate: Option<Rate>) -> Result<(), RequestError> {
        let (lanes, queue) = (&self.lanes, self.resolve(queue).await?);
        lanes.registry().sync(TABLE).await?;
        let old = Limit::read(&lanes.replicas.catalog.machine(), queue, group);
        if old.map(|old| old.rate) == rate {
            return Ok(());
        }
        if old.is_none() {
            lanes.make_room_for_rate(queue).await?;
        }
        let row = rate.map(|rate| Row {
            group: group.to_owned(),
            rate,
        });
        lanes.write_rate(Key::new(queue, group), row).await
    }

    /// Waits until [`Self::rates`] reflects every committed change. Fails if `queue` does not exist.
    pub async fn sync_rates(&self, queue: Option<&str>) -> Result<(), RequestError> {
        match queue {
            Some(queue) => self.resolve(queue).await.map(drop)?,
            None => self.lanes.router.catalog_up_to_date().await?,
        }
        self.lanes.registry().sync(TABLE).await
    }

    /// The rates on one queue or on all, by queue and group. Reads this node's replica of the catalog, which
    /// may lag.
    pub async fn rates(&self, queue: Option<&str>) -> Vec<GroupRate> {
        let (lanes, router) = (&self.lanes, &self.lanes.router);
        let mut rates = lanes.stored_rates(queue);
        if rates.is_empty() {
            return Vec::new();
        }
        let read = ReadThrottling(queue.and_then(|_| rates.keys().next()).map(|key| key.queue()));
        let ask = |route| async move {
            let throttling = router.at_route_with(lanes, Instant::now(), route, read).await?;
            Ok((route.partition(), throttling))
        };
        let responses: BTreeMap<_, _> = router
            .on_each_partition(ask)
            .await
            .into_iter()
            .flatten()
            .collect();
        for (key, rate) in &mut rates {
            let owner = router.partition_of_slot(Slot::of(key.queue(), &rate.group));
            if let Some(buckets) = responses.get(&owner) {
                let Throttling { is_recent, total_us } = buckets.get(key).copied().unwrap_or_default();
                (rate.throttled, rate.throttled_us) = (is_recent, Some(total_us));
            }
        }
        let mut rates: Vec<_> = rates.into_values().collect();
        rates.sort_by(|one, other| (&one.queue, &one.group).cmp(&(&other.queue, &other.group)));
        rates
    }
}

impl Lanes {
    fn stored_rates(&self, queue: Option<&str>) -> BTreeMap<Key, GroupRate> {
        let catalog = self.replicas.catalog.machine();
        let rates = catalog.registry_entries(TABLE).filter_map(|(key, entry)| {
            let name = &catalog.queue_by_id(Key(key).queue())?.name;
            if queue.is_some_and(|queue| queue != name) {
                return None;
            }
            let Row { group, rate } = Row::decode(&entry.value)?;
            let rate = GroupRate {
                queue: name.clone(),
                group,
                rate,
                throttled: false,
                throttled_us: None,
            };
            Some((Key(key), rate))
        });
        rates.collect()
    }

    async fn make_room_for_rate(&self, queue: QueueId) -> Result<(), RequestError> {
        let (count, orphans) = {
            let catalog = self.replicas.catalog.machine();
            let keys = || catalog.registry_entries(TABLE).map(|(key, _)| Key(key));
            let orphans = keys().filter(|key| catalog.queue_by_id(key.queue()).is_none());
            let orphans: Vec<_> = orphans.take(ORPHANS_PER_WRITE).collect();
            (keys().filter(|key| key.queue() == queue).count(), orphans)
        };
        if count >= self.replicas.limits.groups_max as usize {
            let message = "the queue has as many rates as groups_max allows; remove one or raise it";
            return Err(limit_reached(message.to_owned()));
        }
        for key in orphans {
            self.write_rate(key, None).await?;
        }
        Ok(())
    }

    async fn write_rate(&self, key: Key, row: Option<Row>) -> Result<(), RequestError> {
        let write = Write {
            table: TABLE,
            key: key.0,
            value: row.map(|row| row.encode().into()),
            if_revision: None,
            ttl_seconds: None,
        };
        let written = self.registry().write(write).await?;
        written.map_err(|error| limit_reached(format!("cannot store the rate: {error}")))
    }

    fn registry(&self) -> Registry {
        Registry {
            router: self.router.clone(),
        }
    }
}

fn limit_reached(message: String) -> RequestError {
    RequestError::of(ErrorClass::Overloaded, ErrorCode::LimitReached, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_is_golden() {
        let mut row = Row {
            group: "mail".to_owned(),
            rate: Rate::new(100, 60),
        };
        let stored = b"\x01\x04mail\x64\x3c";
        assert_eq!(row.encode(), stored);
        assert_eq!(Row::decode(stored).unwrap(), row);
        row.rate.burst = Some(7);
        let with_burst = b"\x01\x04mail\x64\x3c\x07";
        assert_eq!(row.encode(), with_burst);
        assert_eq!(Row::decode(with_burst).unwrap(), row);
        assert_eq!(Key::new(QueueId(7), "mail").0, 0x7_3ba6_9ecf_cd2d_bc3f);
    }
}
