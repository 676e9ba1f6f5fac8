//! Dead-letters messages that exceeded their queue's limit on lease expiries.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use laneway_core::command::Command;
use laneway_core::controls::{ControlCommand, DeadLetterExpired};
use laneway_core::ids::{Offset, PartitionId};
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, Running};

use super::Lanes;
use super::diagnose::read_header;
use crate::api::RequestError;
use crate::background::{Next, until_tick};

const POLL: Duration = Duration::from_millis(250);

const LANES_PER_POLL: usize = 256;

pub(super) async fn dead_letter_exhausted(lanes: &Lanes) -> Result<Next, RequestError> {
    let replicas = &lanes.replicas;
    if !replicas.catalog.machine().has_controls() {
        return Ok(Next::after(until_tick(&*replicas.clock, POLL)));
    }
    let led: Vec<_> = lanes
        .router
        .partition_ids()
        .filter(|id| replicas.leads(*id))
        .collect();
    let results = join_all(led.into_iter().map(|id| in_partition(replicas, id))).await;
    Ok(Next::after(POLL).despite(results.into_iter().find_map(Result::err)))
}

async fn in_partition(replicas: &Replicas, id: PartitionId) -> Result<(), RequestError> {
    let partition = replicas.own_partition(id)?;
    let find = |running: &Running| -> Vec<_> {
        let machine = &running.machine;
        machine
            .exhausted_lanes()
            .filter_map(|(lane, group, expiries)| {
                Some((machine.lane(lane)?.queue, lane, group.to_owned(), expiries))
            })
            .take(LANES_PER_POLL)
            .collect()
    };
    let mut proposals = Vec::new();
    for (queue, lane, group, expiries) in partition.look(find).await? {
        let conflates = replicas.catalog.machine().conflates(queue, &group);
        let offset = if conflates {
            Offset(expiries.batch_end.0 - 1)
        } else {
            expiries.offset
        };
        // An unreadable message must not block its lane, so it is dead-lettered without an id.
        let header = read_header(partition, lane, offset).await.ok().flatten();
        let transaction_id = header.map(|header| header.transaction_id).unwrap_or_default();
        let bytes = transaction_id.len();
        let command = ControlCommand::DeadLetterExpired(DeadLetterExpired {
            lane,
            group,
            expiries,
            offset,
            transaction_id,
        });
        proposals.push(partition.ask(Ask::Command(Command::Controls(command), Bytes::new()), bytes));
    }
    try_join_all(proposals).await.map(drop)
}
