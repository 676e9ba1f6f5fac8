//! A message queue's rates of sends and acks, summed over the nodes.

use futures_util::future::BoxFuture;
use laneway_core::time::WallTime;

use super::{Inspector, Kind, Scope};
use crate::messages::Error;
use crate::messages::history::INTERVALS_PER_STEP;
use crate::messages::rollups::store::{Gap, Window};
use crate::messages::traffic::{INTERVAL_US, IntervalCount};

/// The end of an interval, and the messages sent and acknowledged per second in it.
type Rates = (WallTime, f64, f64);

#[derive(Debug, Default)]
pub struct Throughput {
    /// Oldest first.
    pub rates: Vec<Rates>,
    pub missing_nodes: Vec<u16>,
    pub gaps: Vec<Gap>,
}

impl Inspector {
    /// The rates of the queue or realm that `scope` names. There are none for a lane queue, whose traffic is
    /// counted only by partition.
    pub fn queue_throughput<'a>(
        &'a self,
        scope: Scope<'a>,
        window: Window,
        since: WallTime,
    ) -> BoxFuture<'a, Result<Throughput, Error>> {
        Box::pin(async move {
            let (members, mut found) = (self.members_of_one(scope).await?, Throughput::default());
            if members[0].kind == Kind::Lane {
                return Ok(found);
            }
            let (messages, queues) = (&self.messages, Vec::from_iter(members.iter().map(|it| it.id)));
            found.missing_nodes = messages.refresh_rollups(&queues).await;
            let (counts_of, now) = (|window| messages.traffic_of(&queues, window), self.now());
            if window == Window::Day {
                found.rates = earlier_rates(&counts_of(window), since, now);
            }
            let covered = found.rates.last().map(|last| last.0).unwrap_or_default();
            let rows = || members.iter().filter_map(|member| member.row.as_ref());
            let observed = rows().map(|row| messages.observed_since(row, Window::Hour)).min();
            let recent =
                rates(&counts_of(Window::Hour), since, observed.unwrap_or_default(), now).into_iter();
            found.rates.extend(recent.filter(|rates| rates.0 > covered));
            for row in rows() {
                found.gaps.extend(messages.count_gaps(row, window));
            }
            Ok(found)
        })
    }
}

/// The rates of the steps that begin before the last hour.
fn earlier_rates(counts: &[IntervalCount], since: WallTime, now: WallTime) -> Vec<Rates> {
    let (step_us, hour) = (INTERVALS_PER_STEP * INTERVAL_US, Window::Hour.start(now));
    let rates_of = |step: u64| {
        let own = counts.iter().filter(|count| count.0 / INTERVALS_PER_STEP == step);
        let (sent, acknowledged) = own.fold((0, 0), |sum, count| (sum.0 + count.1, sum.1 + count.2));
        let rate = |count: u64| count as f64 * 1e6 / step_us as f64;
        (WallTime((step + 1) * step_us), rate(sent), rate(acknowledged))
    };
    let steps = since.max(Window::Day.start(now)).0 / step_us..hour.0.div_ceil(step_us);
    steps.filter(|_| since < hour).map(rates_of).collect()
}

/// The current interval may have just begun, so it is merged with the one before. The interval in which
/// counting began, at `observed`, is that much shorter.
fn rates(counts: &[IntervalCount], since: WallTime, observed: WallTime, now: WallTime) -> Vec<Rates> {
    let last = (now.0 / INTERVAL_US).saturating_sub(1);
    let since = since.max(Window::Hour.start(now)).0;
    let first = (since / INTERVAL_US).min(last).saturating_sub(1);
    let rates_of = |interval: u64| {
        let start = interval * INTERVAL_US;
        let end = if interval == last {
            now.0
        } else {
            start + INTERVAL_US
        };
        let own = counts.iter().filter(|count| count.0.min(last) == interval);
        let (sent, acknowledged) = own.fold((0, 0), |sum, count| (sum.0 + count.1, sum.1 + count.2));
        let start = if (start..end).contains(&observed.0) {
            observed.0
        } else {
            start
        };
        let seconds = ((end - start) as f64 / 1e6).max(1.0);
        (
            WallTime(end),
            sent as f64 / seconds,
            acknowledged as f64 / seconds,
        )
    };
    (first..=last).map(rates_of).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_sum_the_nodes_fill_gaps_and_end_now() {
        let at = |second| WallTime(0).plus_seconds(second);
        let counts = [(0, 9, 9), (1, 30, 0), (1, 60, 15), (3, 10, 0), (4, 30, 80)];
        assert_eq!(
            rates(&counts, at(70), at(0), at(130)),
            [(at(60), 3.0, 0.5), (at(90), 0.0, 0.0), (at(130), 1.0, 2.0)]
        );
        let new_queue = rates(&[(4, 30, 80)], at(130), at(120), at(130));
        assert_eq!(new_queue.last(), Some(&(at(130), 3.0, 8.0)));
    }
}
