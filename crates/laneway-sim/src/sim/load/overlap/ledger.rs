//! Consecutive numbers that are pushed throughout a run and read at its end, to show what a restore or
//! recovery has lost.

use std::cell::Cell;
use std::collections::BTreeSet;

use super::{Client, OPERATIONS_MAX, until};
use crate::workload::{self, Broker, Draft, GroupPlan, LaneDrafts, Pop, QueuePlan};

const LANES: u64 = 8;

const QUEUE: QueuePlan = QueuePlan {
    name: "ledger",
    ..QueuePlan::BASE
};

/// Which acknowledged numbers may be missing, of those up to the loss.
#[derive(Clone, Copy, Debug)]
pub(super) enum Loss {
    /// A backup holds at least this many, and all up to one moment.
    After(u64),
    /// Partitions lag by different amounts.
    EndOfEachLane,
}

#[derive(Debug, Default)]
pub(super) struct Ledger {
    acknowledged: Cell<u64>,
    /// With the number that was being pushed at the time.
    loss: Cell<Option<(Loss, u64)>>,
}

pub(super) async fn prepare(client: &mut Client) -> Result<(), String> {
    workload::prepare(client, &QUEUE).await
}

impl Ledger {
    /// All numbers below this one were acknowledged.
    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.get()
    }

    pub(super) fn allow(&self, loss: Loss) {
        self.loss.set(Some((loss, self.acknowledged())));
    }

    /// Pushes each number until it is acknowledged, while the load lasts.
    pub(super) async fn write(&self, mut client: Client) {
        while client.broker.may_work().await {
            let number = self.acknowledged();
            let lanes = [LaneDrafts {
                lane: (number % LANES).to_string(),
                drafts: vec![Draft {
                    transaction_id: Some(number.to_string()),
                    payload: "{}".to_owned(),
                }],
            }];
            let sent = client.broker.push(QUEUE.name, &lanes, None).await;
            if sent.result.is_ok_and(|lanes| lanes.iter().all(Result::is_ok)) {
                self.acknowledged.set(number + 1);
            }
            client.pause(30..=150).await;
        }
    }

    pub(super) async fn check(&self, client: &mut Client) -> Result<(), String> {
        let mut found = BTreeSet::new();
        for lane in 0..LANES {
            let numbers = until("reading the ledger", OPERATIONS_MAX, async || {
                read(client, lane).await
            })
            .await?;
            if !numbers.is_sorted_by(|earlier, later| earlier < later) {
                return Err(format!(
                    "the ledger has a number twice or out of order: {numbers:?}"
                ));
            }
            found.extend(numbers);
        }
        let may_be_missing = |number: u64| {
            let (first, step, last) = match self.loss.get() {
                None => return false,
                Some((Loss::After(kept), last)) => (kept, 1, last),
                Some((Loss::EndOfEachLane, last)) => (0, LANES, last),
            };
            // The last one may have been pushed again after the loss.
            (first..=last).contains(&number) && (number + step >= last || !found.contains(&(number + step)))
        };
        match (0..self.acknowledged()).find(|number| !found.contains(number) && !may_be_missing(*number)) {
            Some(number) => Err(format!("the ledger lacks {number}; {self:?} has {found:?}")),
            None => Ok(()),
        }
    }
}

/// Reads a whole lane as a new group, which no earlier attempt's lease can block.
async fn read(client: &mut Client, lane: u64) -> Result<Vec<u64>, String> {
    let (group, lane) = (client.request_id(), lane.to_string());
    let pop = Pop {
        group: &group,
        lane: Some(&lane),
        batch: 10_000,
        ..Pop::of(&QUEUE, &GroupPlan::BASE)
    };
    let claim = client
        .broker
        .pop(&pop)
        .await
        .result
        .map_err(|failure| format!("{failure:?}"))?;
    let messages = claim.lanes.iter().flat_map(|lane| &lane.messages);
    Ok(messages
        .filter_map(|message| message.delivery.transaction_id.parse().ok())
        .collect())
}
