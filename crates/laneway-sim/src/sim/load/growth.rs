//! Splits partitions while the clients work. The seed modulo 3 picks the faults.

use std::time::Duration;

use laneway_storage::failpoint;
use tokio::time::{Instant, sleep};

use super::client::SimBroker;
use crate::workload::Broker;

const SPLIT_TIMEOUT: Duration = Duration::from_secs(200);
const PAUSE: Duration = Duration::from_secs(2);

/// What happens during the splits of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SplitFaults {
    /// One split for each named step. The first node to reach it loses power.
    OneNode,
    /// The same, but all nodes lose power at that moment.
    AllNodes,
    /// Those of any other run.
    Random,
}

impl SplitFaults {
    pub(crate) fn of(seed: u64) -> Self {
        match seed % 3 {
            0 => Self::OneNode,
            1 => Self::AllNodes,
            _ => Self::Random,
        }
    }
}

pub(super) async fn run(mut client: SimBroker, faults: SplitFaults) -> Result<(), String> {
    let initial = client.shared.machines[0].partitions;
    for (step, target) in failpoint::names()
        .filter(|name| name.starts_with("split-"))
        .zip(initial + 1..)
    {
        sleep(PAUSE).await;
        if faults != SplitFaults::Random {
            client
                .shared
                .steps
                .cut_first(step, faults == SplitFaults::AllNodes);
        } else if !client.may_work().await {
            break;
        }
        let deadline = Instant::now() + SPLIT_TIMEOUT;
        while !has_grown(&mut client, target).await || client.shared.steps.is_first_pending() {
            if Instant::now() >= deadline {
                return Err(format!(
                    "the growth to {target} partitions is stuck, or never reached {step}"
                ));
            }
            sleep(Duration::from_millis(100)).await;
        }
        client.shared.count("split");
    }
    client.shared.scripted.set(false);
    Ok(())
}

async fn has_grown(client: &mut SimBroker, target: u16) -> bool {
    let status = client
        .call(async move |node| node.growth().grow(target, false).await)
        .await;
    status.result.is_ok_and(|status| status.partitions == target)
}
