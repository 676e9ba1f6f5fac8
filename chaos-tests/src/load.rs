//! The workloads of `soak`: closed loops of producers and consumers over keep-alive connections.

use std::sync::Arc;

use tokio::task::JoinSet;

use worker::{Room, Worker};

pub(crate) use worker::{Tally, Target};

mod messages;
mod worker;

/// One workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    pub(crate) name: &'static str,
    /// Messages of one push.
    batch: u32,
    /// Pushes that wait for their answer.
    in_flight: u32,
    /// Consumers that pop and ack.
    consumers: u32,
    /// Messages of one pop.
    pop_batch: u32,
    /// Most messages between push and ack; 0 when nothing consumes.
    open_max: u32,
    /// Uses a standard message queue over `/v1` instead of a lane queue.
    message_queue: bool,
}

const LANES_10: Workload = Workload {
    name: "cycle-10-lanes",
    batch: 10,
    in_flight: 16,
    consumers: 16,
    pop_batch: 10,
    open_max: 4_000,
    message_queue: false,
};

pub(crate) const WORKLOADS: [Workload; 6] = [
    Workload {
        name: "push-batch-100",
        batch: 100,
        in_flight: 8,
        consumers: 0,
        pop_batch: 0,
        open_max: 0,
        message_queue: false,
    },
    Workload {
        name: "push-single-64",
        batch: 1,
        in_flight: 64,
        consumers: 0,
        pop_batch: 0,
        open_max: 0,
        message_queue: false,
    },
    Workload {
        name: "cycle-single-64",
        batch: 1,
        in_flight: 64,
        consumers: 16,
        pop_batch: 64,
        open_max: 2_000,
        message_queue: false,
    },
    Workload {
        name: "cycle-batch-100",
        batch: 100,
        in_flight: 8,
        consumers: 8,
        pop_batch: 1000,
        open_max: 40_000,
        message_queue: false,
    },
    LANES_10,
    Workload {
        name: "cycle-10-v1",
        message_queue: true,
        ..LANES_10
    },
];

pub(crate) fn start_workers(workload: &Workload, target: &Arc<Target>) -> JoinSet<anyhow::Result<Tally>> {
    let room = (workload.consumers > 0).then(|| Arc::new(Room::new(workload.open_max)));
    let mut workers = JoinSet::new();
    for number in 0..workload.in_flight {
        let worker = Worker::new(number, target, room.clone());
        workers.spawn(worker.produce(*workload));
    }
    for number in 0..workload.consumers {
        let worker = Worker::new(number, target, room.clone());
        workers.spawn(worker.consume(*workload));
    }
    workers
}
