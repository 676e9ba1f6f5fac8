//! Chooses a message's slot and the seed of its id.
//!
//! Only the slot's partition can recognize a duplicate or keep an order. So every node and every release must
//! make the same choice for the same keys.

use laneway_core::ids::{QueueId, Slot};
use laneway_core::messages::jobs::JobId;
use laneway_core::messages::{Flag, standard_slot};

use super::Queue;
use super::idempotency::{hash64, hash128};

/// All that can decide where a message goes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Keys<'a> {
    pub(super) group: Option<&'a str>,
    pub(super) tenant: Option<&'a str>,
    /// The job id that the sender chose.
    pub(super) chosen: Option<JobId>,
    pub(super) unique: Option<u128>,
    pub(super) dedup: Option<u128>,
    /// A source that sends each of its sequence numbers once, such as a schedule.
    pub(super) source: Option<u128>,
    /// From the request's idempotency key and the message's index.
    pub(super) retry: Option<u128>,
    /// Selects the slot for the messages of the request that have no key of their own.
    pub(super) batch_hash: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Placement {
    pub(super) slot: Slot,
    /// A dedup row has no room for an id, so a repeat must be able to derive it. With `None`, any seed works.
    pub(super) id_seed: Option<u128>,
    /// The message is in a standard queue, and a limit or a unique key needs it in its group's slot.
    pub(super) is_keyed: bool,
}

/// It does not depend on the queue, so that a redrive to another one keeps it.
pub(crate) fn unique_hash(group: Option<&str>, key: &str) -> u128 {
    hash128(&("unique", group, key))
}

pub(super) fn place(queue: &Queue, keys: &Keys<'_>) -> Placement {
    let group = keys.group.or(keys.tenant);
    let is_keyed = !queue.is_fifo() && group.is_some() && (queue.takes_groups() || keys.unique.is_some());
    let by_key = keys.unique.or(keys.dedup).or(keys.source);
    let slot = match (group, keys.chosen, by_key) {
        _ if queue.is_fifo() => queue.group_slot(keys.group.unwrap_or_default()),
        (Some(group), ..) if is_keyed || by_key.is_none() => tenant_slot(queue, group),
        (_, Some(id), _) if !queue.single_slot => id.slot(),
        (.., Some(key)) => queue.hashed_slot(hash64(&key)),
        _ => queue.hashed_slot(keys.batch_hash),
    };
    let chosen = keys.chosen.map(|id| id.0);
    Placement {
        slot,
        id_seed: chosen.or(keys.unique).or(keys.dedup).or(keys.retry),
        is_keyed,
    }
}

/// The slot of the message that holds a unique key with this [`unique_hash`].
pub(crate) fn unique_slot(queue: &Queue, group: Option<&str>, hash: u128) -> Slot {
    let keys = Keys {
        group,
        unique: Some(hash),
        ..Keys::default()
    };
    place(queue, &keys).slot
}

/// The one slot of a tenant's messages in a standard queue. Per-key limits rely on there being only one.
pub(crate) fn tenant_slot(queue: &Queue, tenant: &str) -> Slot {
    let hash = hash64(&(tenant, 0_u64));
    if queue.has(Flag::SharedTenantSlots) && !queue.single_slot {
        standard_slot(QueueId(hash64(&queue.project)), hash)
    } else {
        queue.hashed_slot(hash)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::{NewQueue, QueuePatch, QueueRef, QueueType};
    use crate::test_util::TestCluster;

    const CHOSEN: u128 = 1;
    const UNIQUE: u128 = 2;
    const DEDUP: u128 = 3;
    const SOURCE: u128 = 4;
    const RETRY: u128 = 5;

    fn keys(names: &str) -> Keys<'static> {
        let has = |name| names.contains(name);
        Keys {
            group: has("group").then_some("g"),
            tenant: has("tenant").then_some("t"),
            chosen: has("chosen").then_some(JobId(CHOSEN)),
            unique: has("unique").then_some(UNIQUE),
            dedup: has("dedup").then_some(DEDUP),
            source: has("source").then_some(SOURCE),
            retry: has("retry").then_some(RETRY),
            batch_hash: 6,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn keys_decide_the_slot_and_the_id_in_their_order_of_precedence() {
        let cluster = TestCluster::start_of(1, |options| options.partitions = 1).await;
        let api = cluster.node(0).message_queues();
        let new = NewQueue {
            name: "q".into(),
            ..NewQueue::default()
        };
        let plain = &*api.create_queue(new, None).await.unwrap().0;
        let mut patch = QueuePatch::default();
        patch.set_flag(Flag::Keys, true);
        let limited = &*api.update_queue(&QueueRef::from(plain), patch).await.unwrap();
        let fifo = &Queue {
            queue_type: QueueType::Fifo,
            ..plain.clone()
        };
        let single = &Queue {
            single_slot: true,
            ..plain.clone()
        };
        let [unique, dedup, source] = [UNIQUE, DEDUP, SOURCE].map(|key| plain.hashed_slot(hash64(&key)));
        let [group, tenant] = ["g", "t"].map(|name| plain.hashed_slot(hash64(&(name, 0_u64))));
        let (batch, chosen, home) = (plain.hashed_slot(6), JobId(CHOSEN).slot(), plain.home_slot());
        let slots = [unique, dedup, source, group, tenant, batch, chosen, home];
        assert_eq!(
            std::collections::BTreeSet::from(slots).len(),
            slots.len(),
            "{slots:?}"
        );
        for (queue, names, slot, id_seed, is_keyed) in [
            (plain, "", batch, None, false),
            (plain, "retry", batch, Some(RETRY), false),
            (plain, "source retry", source, Some(RETRY), false),
            (plain, "dedup source retry", dedup, Some(DEDUP), false),
            (plain, "unique dedup source retry", unique, Some(UNIQUE), false),
            (plain, "chosen unique dedup retry", chosen, Some(CHOSEN), false),
            (plain, "tenant retry", tenant, Some(RETRY), false),
            (plain, "group tenant chosen", group, Some(CHOSEN), false),
            (plain, "group dedup", dedup, Some(DEDUP), false),
            (plain, "group source", source, None, false),
            (plain, "group unique", group, Some(UNIQUE), true),
            (limited, "group dedup", group, Some(DEDUP), true),
            (limited, "dedup", dedup, Some(DEDUP), false),
            (fifo, "group unique", fifo.group_slot("g"), Some(UNIQUE), false),
            (fifo, "tenant chosen", home, Some(CHOSEN), false),
            (single, "chosen", home, Some(CHOSEN), false),
        ] {
            let placed = place(queue, &keys(names));
            assert_eq!(
                (placed.slot, placed.id_seed, placed.is_keyed),
                (slot, id_seed, is_keyed),
                "{names}"
            );
        }
        cluster.stop().await;
    }
}
