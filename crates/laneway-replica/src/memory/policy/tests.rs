use super::*;

/// The reserve for edits is 2,000, and that for draining 4,000.
const LARGE: Capacity = Capacity {
    total: 32_000,
    limit: 24_000,
};

fn report(excess_percent: u64, filling: Option<u64>) -> Option<Report> {
    Some(Report {
        node: 2,
        excess_percent,
        filling,
    })
}

fn owning(stage: Stage, bytes: u64) -> Usage {
    let mut usage = Usage {
        filling: Some(16_000),
        delivering_queues: 2,
        ..Usage::default()
    };
    usage.owned[stage as usize] = bytes;
    usage
}

#[test]
fn each_level_begins_at_its_threshold() {
    for (level, from) in [
        (Level::Short, 20_001),
        (Level::High, 21_600),
        (Level::Warning, 22_800),
        (Level::Full, 24_000),
        (Level::Strained, 25_000),
        (Level::Tight, 26_000),
        (Level::Overfull, 28_000),
    ] {
        assert!(LARGE.fullness(from - 1, None).level < level, "{level:?}");
        assert_eq!(LARGE.fullness(from, None).level, level);
    }
    let small = Capacity {
        limit: 16_000,
        ..LARGE
    };
    assert_eq!(small.fullness(18_000, None).level, Level::Strained);
    assert_eq!(small.fullness(18_001, None).level, Level::Critical);
}

#[test]
fn full_follower_counts_like_a_full_leader() {
    for excess in 0..=100 {
        let own = LARGE.fullness(24_000 + 40 * excess, None);
        assert_eq!(LARGE.fullness(0, report(excess, None)).level, own.level);
    }
}

#[test]
fn deliveries_are_limited_sooner_in_a_queue_that_fills_the_node() {
    for (stored, owned, bytes_max) in [
        (21_600, 16_000, 5_400),
        (24_800, 16_000, 6_200),
        (25_600, 8_001, 400),
        (25_600, 8_000, 6_400),
        (32_000, 1_000, 500),
    ] {
        let deliveries = [bytes_max, bytes_max + 1].map(|delivery_bytes| {
            let usage = Usage {
                delivery_bytes,
                ..owning(Stage::Waiting, owned)
            };
            LARGE.fullness(stored, None).allowance(&usage).deliveries
        });
        assert_eq!(
            deliveries,
            [Deliveries::Unlimited, Deliveries::Probes],
            "{stored} {owned}"
        );
    }
}

#[test]
fn acks_are_slowed_only_by_what_cannot_be_packed() {
    for (stored, response_bytes, is_disk_low, deliveries) in [
        (26_800, 6_700, false, Deliveries::Unlimited),
        (26_800, 6_701, false, Deliveries::TimedProbes),
        (26_800, 0, true, Deliveries::TimedProbes),
        (25_000, 7_000, true, Deliveries::Unlimited),
    ] {
        let usage = Usage {
            response_bytes,
            is_disk_low,
            ..owning(Stage::Packable, 16_000)
        };
        assert_eq!(
            LARGE.fullness(stored, None).allowance(&usage).deliveries,
            deliveries
        );
    }
}

#[test]
fn neighbour_keeps_its_share_when_a_drain_outruns_a_report() {
    let fullness = LARGE.fullness(20_000, report(3, Some(9_000)));
    for filling_now in [None, Some(100)] {
        assert_eq!(fullness.share(filling_now), Some(4_500));
    }
}
