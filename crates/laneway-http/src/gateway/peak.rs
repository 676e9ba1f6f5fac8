//! The most memory that a request takes at once, from its body to its log entry and its response.
//!
//! The factors are rounded from the peaks of single requests. `cargo xtask flood` fails if one is too low,
//! because it sends the largest request that they admit.

use std::collections::HashSet;

use laneway_node::memory::{Peak, ProcessLimit};
use laneway_node::{AckItem, Node, PushItem};
use laneway_wire::queues::{APPEND_ENTRIES_MAX, BATCH_MAX};

use super::Gateway;

/// An item of a list, while the body is parsed.
pub(super) const PARSED_ITEM_BYTES: u64 = 460;

/// The shortest text of an item that takes that much.
pub(super) const ITEM_TEXT_BYTES: usize = 16;

const MESSAGE_BYTES: u64 = 600;
const LANE_BYTES: u64 = 750;
const NEW_QUEUE_BYTES: u64 = 4_000;
const ACK_BYTES: u64 = 500;
const ENTRY_BYTES: u64 = 400;
const KEY_READ_BYTES: u64 = 1_000;
const KEY_WRITE_BYTES: u64 = 2_000;

/// A push or a batch of acks makes one call for each lane, and so many at a time.
const CALLS_MAX: usize = 4_096;
const CALL_BYTES: u64 = 6_000;

/// Up to this many runs of one lane count as different lanes, which saves hashing their names.
const RUNS_MAX: usize = 1_024;

/// Sends, workflows, KV calls, timers and ephemeral pushes with more content are rejected after parsing.
pub(crate) const CONTENT_BYTES_MAX: usize = 16 << 20;

/// A body and what is parsed from it. Every route may take this much.
pub(super) fn parsing(body_bytes: usize, items: usize) -> u64 {
    2 * body_bytes as u64 + items as u64 * PARSED_ITEM_BYTES
}

/// A request with short lists and limited content.
pub(crate) fn batch(body_bytes: usize) -> u64 {
    parsing(body_bytes, 0).max(body_bytes as u64 + 5 * body_bytes.min(CONTENT_BYTES_MAX) as u64)
}

/// Each entry is an object, so the braces bound their number. Assuming the shortest entries instead would
/// keep a few large values out of a small node, and their job could never end.
pub(crate) fn append(body: &[u8]) -> u64 {
    let braces = body.iter().filter(|byte| **byte == b'{').count();
    batch(body.len()) + braces.min(BATCH_MAX * APPEND_ENTRIES_MAX) as u64 * ENTRY_BYTES
}

/// The replay of a dead letter with a new payload.
pub(crate) fn edit(body_bytes: usize) -> u64 {
    3 * body_bytes as u64
}

/// The body of a push is freed before its log entry is built.
pub(crate) fn push(node: &Node, body_bytes: usize, items: &[PushItem]) -> Peak {
    let content = content_bytes(items);
    let largest = items.iter().map(|item| item.payload.len()).max().unwrap_or(0);
    let lanes = count_lanes(items);
    let overhead = beside_content(node, items, lanes) + calls(lanes);
    let bytes = content.max(body_bytes as u64) + content + largest as u64 + overhead;
    push_to_lanes(node.memory().plan().limit, bytes, lanes as u64)
}

/// New lanes can take a sixth more than their estimate, which only `process_bytes_max` leaves a margin for.
/// Without it, the measured process decides: an idle node of 256 MiB has room for about 145,000.
fn push_to_lanes(limit: ProcessLimit, bytes: u64, lanes: u64) -> Peak {
    let margin = if limit.is_configured { 0 } else { LANE_BYTES / 6 };
    Peak {
        likely: bytes - lanes * (LANE_BYTES / 5 * 3),
        highest: bytes + lanes * margin,
    }
}

/// A transaction keeps its body, and a prepared one is stored until it commits.
pub(crate) fn transaction(gateway: &Gateway, body_bytes: usize, pushes: &[PushItem], others: usize) -> Peak {
    let content = content_bytes(pushes).max(body_bytes as u64);
    let messages = beside_content(&gateway.node, pushes, count_lanes(pushes)) * 9 / 8;
    let likely = 5 * content + messages + others as u64 * KEY_WRITE_BYTES;
    with_margin_for_timing(gateway.node.memory().plan().limit, likely)
}

fn with_margin_for_timing(limit: ProcessLimit, likely: u64) -> Peak {
    let mut highest = likely + likely / 5;
    if !limit.is_configured {
        // The longest transactions stay below this estimate, so ask only for the room of an idle process.
        highest = highest.min(limit.bytes / 6 * 5);
    }
    Peak { likely, highest }
}

pub(crate) fn acks(body_bytes: usize, items: &[AckItem]) -> u64 {
    let text = |item: &AckItem| item.transaction_id.len() + item.error.as_deref().map_or(0, str::len);
    let text: usize = items.iter().map(text).sum();
    let targets = items.chunk_by(|a, b| a.lane == b.lane && a.lease_id == b.lease_id && a.group == b.group);
    body_bytes as u64 + 7 * text as u64 / 2 + items.len() as u64 * ACK_BYTES + calls(targets.count())
}

/// A read of stream state. The response budget pays for its values.
pub(crate) fn state_read(body_bytes: usize, keys: usize) -> u64 {
    3 * body_bytes as u64 + keys as u64 * KEY_READ_BYTES
}

fn content_bytes(items: &[PushItem]) -> u64 {
    let bytes = |item: &PushItem| {
        item.payload.len() + item.transaction_id.len() + item.producer.as_deref().map_or(0, str::len)
    };
    items.iter().map(bytes).sum::<usize>() as u64
}

fn calls(lanes: usize) -> u64 {
    lanes.min(CALLS_MAX) as u64 * CALL_BYTES
}

fn count_lanes(items: &[PushItem]) -> usize {
    let runs = || items.chunk_by(|a, b| a.lane == b.lane && a.queue == b.queue);
    let count = runs().count();
    if count <= RUNS_MAX {
        return count;
    }
    let names: HashSet<_> = runs().map(|run| (&run[0].queue, &run[0].lane)).collect();
    names.len()
}

/// What messages take for their results, their lanes, their queues and encryption.
fn beside_content(node: &Node, items: &[PushItem], lanes: usize) -> u64 {
    let result = |item: &PushItem| MESSAGE_BYTES + (item.transaction_id.len() + item.queue.len()) as u64;
    let mut bytes = items.iter().map(result).sum::<u64>() + lanes as u64 * LANE_BYTES;
    let mut new_queues = HashSet::new();
    for run in items.chunk_by(|a, b| a.queue == b.queue) {
        match node.lane_queue_encrypts(&run[0].queue) {
            Some(true) => bytes += 2 * content_bytes(run),
            None if new_queues.insert(&run[0].queue) => bytes += NEW_QUEUE_BYTES,
            Some(false) | None => {}
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn append_is_charged_for_the_entries_that_it_can_have() {
        let few_large = format!(
            r#"{{"receipts":[{{"output":[{{"value":"{}"}}]}}]}}"#,
            "x".repeat(400_000)
        );
        assert!(append(few_large.as_bytes()) < 3 * MIB);
        assert!(append("{},".repeat(100_000).as_bytes()) > 100_000 * ENTRY_BYTES);
    }

    #[test]
    fn highest_peak_of_many_lanes_covers_the_measured_one_unless_the_limit_has_a_margin() {
        let limit = |is_configured| ProcessLimit {
            bytes: 256 * MIB,
            is_configured,
        };
        // The measured peaks are the packaged binary's.
        for (lanes, estimate, measured) in [(120_000, 185, 196), (135_000, 205, 210), (150_000, 226, 231)] {
            let highest = |is_configured| push_to_lanes(limit(is_configured), estimate * MIB, lanes).highest;
            assert!(highest(false) >= measured * MIB, "{lanes} lanes");
            assert_eq!(highest(true), estimate * MIB);
        }
    }

    #[test]
    fn longest_transaction_asks_only_for_the_room_of_an_idle_process_under_a_detected_limit() {
        let highest = |is_configured, likely| {
            let bytes = 240 * MIB;
            with_margin_for_timing(ProcessLimit { bytes, is_configured }, likely * MIB).highest / MIB
        };
        assert_eq!([highest(false, 100), highest(false, 180)], [120, 200]);
        assert_eq!([highest(true, 100), highest(true, 180)], [120, 216]);
    }
}
