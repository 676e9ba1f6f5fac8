//! The order of one send's messages across lanes.
//!
//! Each partition stamps its share of a send with its own time, so stamps and offsets cannot order the
//! shares. The gateway therefore labels each message with its own time and the message's index in the
//! request. The label is stored as the frame's transaction id, which message queues do not otherwise use.

use laneway_core::ids::Offset;
use laneway_core::messages::Age;

use super::WallTime;

/// A message sorts at most this long before its append. The bound lets a peek pass over newer lanes.
pub(super) const DELAY_US_MAX: u64 = 2_000_000;

/// A message sorts at most this long after its append, which happens when the gateway's clock is ahead.
pub(super) const SKEW_US_MAX: u64 = 20_000;

pub(super) fn label(sent: WallTime, index: usize) -> String {
    format!("{:x}.{index:x}", sent.0)
}

/// Where a stored message sorts: by its label, or without one by its append.
pub(super) fn sort_age(label: &str, appended: WallTime, offset: Offset) -> Age {
    let hex = |text| u64::from_str_radix(text, 16).ok();
    let parsed = label
        .split_once('.')
        .and_then(|(sent, index)| hex(sent).zip(hex(index)));
    let (sent, rank) = parsed.unwrap_or((appended.0, offset.0));
    let (earliest, latest) = (
        appended.0.saturating_sub(DELAY_US_MAX),
        appended.0.saturating_add(SKEW_US_MAX),
    );
    Age {
        since: WallTime(sent.clamp(earliest, latest)),
        rank: Offset(rank),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_is_golden_and_counts_only_near_the_append() {
        assert_eq!(label(WallTime(0x5f5e0ff), 26), "5f5e0ff.1a");
        for (label, expected) in [
            ("5f5e0ff.1a", (99_999_999, 26)),
            ("", (100_000_000, 7)),
            ("x.1", (100_000_000, 7)),
            ("1.2", (98_000_000, 2)),
            ("ffffffff.2", (100_020_000, 2)),
        ] {
            let age = sort_age(label, WallTime(100_000_000), Offset(7));
            assert_eq!((age.since.0, age.rank.0), expected, "{label}");
        }
    }
}
