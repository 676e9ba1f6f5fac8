//! A message queue's rates of sends and acks over the last hour, summed over the nodes.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use laneway_core::ids::QueueId;
use laneway_core::time::WallTime;
use laneway_raft::FeatureLevel;
use laneway_storage::codec;
use serde::{Deserialize, Serialize};

use super::{Inspector, Kind, Scope};
use crate::messages::Error;
use crate::messages::traffic::{INTERVAL_US, IntervalCount};
use crate::routing::Verb;

const WINDOW_US: u64 = 3_600_000_000;

/// Asks a node for its counts of these queues. Needs feature level 5.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ReadTraffic(Vec<QueueId>);

/// The end of an interval, and the messages sent and acknowledged per second in it.
type Rates = (WallTime, f64, f64);

impl Inspector {
    /// The rates of the queue or realm that `scope` names, oldest first. There are none for a lane queue,
    /// whose traffic is counted only by partition, or below feature level 5.
    #[doc(hidden)]
    pub fn queue_throughput<'a>(
        &'a self,
        scope: Scope<'a>,
        since: WallTime,
    ) -> BoxFuture<'a, Result<Vec<Rates>, Error>> {
        Box::pin(async move {
            let members = self.members_of_one(scope).await?;
            if members[0].kind == Kind::Lane || self.router.feature_level() < FeatureLevel::RELEASE_0_5 {
                return Ok(Vec::new());
            }
            let request = ReadTraffic(members.iter().map(|member| member.id).collect());
            let mut counts = self.messages.traffic.of(&request.0);
            for response in self.ask_peers(request.to_call()).await {
                counts.extend(codec::decode::<Vec<IntervalCount>>(&response).unwrap_or_default());
            }
            Ok(rates(&counts, since, self.now()))
        })
    }

    pub(crate) async fn send_traffic(&self, _from: u16, body: &[u8]) -> Result<Vec<Bytes>, String> {
        let ReadTraffic(queues) = codec::decode(body).map_err(|error| error.to_string())?;
        Ok(vec![codec::encode(&self.messages.traffic.of(&queues)).into()])
    }
}

/// The current interval may have just begun, so it is merged with the one before.
fn rates(counts: &[IntervalCount], since: WallTime, now: WallTime) -> Vec<Rates> {
    let last = (now.0 / INTERVAL_US).saturating_sub(1);
    let since = since.0.max(now.0.saturating_sub(WINDOW_US));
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
        let seconds = (end - start) as f64 / 1e6;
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
            rates(&counts, at(70), at(130)),
            [(at(60), 3.0, 0.5), (at(90), 0.0, 0.0), (at(130), 1.0, 2.0)]
        );
    }
}
