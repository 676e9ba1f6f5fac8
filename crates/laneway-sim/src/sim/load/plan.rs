//! Queues, lanes and groups of the load. At most one group of a queue fails messages, so that a message has
//! at most one dead letter, or one for each time that a seek brought it back.

use laneway_node::QUEUE_MODE_GROUP;

use crate::workload::{Forwards, GroupPlan, QueuePlan};

const BASE: QueuePlan = QueuePlan {
    repeats_percent: 4,
    ..QueuePlan::BASE
};

/// Runs with overlapping operations use only the first queues, because their larger clusters cost more.
pub(super) const OVERLAP_QUEUES: usize = 3;

pub(super) const QUEUES: &[QueuePlan] = &[
    QueuePlan {
        name: "orders",
        lanes: 5,
        retry_limit: 2,
        producers: 2,
        groups: &[
            GroupPlan {
                name: QUEUE_MODE_GROUP,
                fails: true,
                consumers: 3,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "late",
                auto_ack_percent: 20,
                consumers: 1,
                late: true,
                ..GroupPlan::BASE
            },
        ],
        ..BASE
    },
    QueuePlan {
        name: "sent",
        lanes: 4,
        producers: 1,
        groups: &[GroupPlan {
            name: "couriers",
            consumers: 2,
            forwards: Some(Forwards {
                queue: "arrived",
                lanes: FORWARD_LANES,
            }),
            ..GroupPlan::BASE
        }],
        ..BASE
    },
    QueuePlan {
        name: "arrived",
        lanes: FORWARD_LANES,
        groups: &[GroupPlan {
            name: "readers",
            consumers: 1,
            ..GroupPlan::BASE
        }],
        ..BASE
    },
    QueuePlan {
        name: "events",
        lanes: 3,
        retry_limit: 1,
        keeps_dead_letters: false,
        dedup_window_seconds: 600,
        producers: 1,
        groups: &[
            GroupPlan {
                name: "billing",
                fails: true,
                consumers: 2,
                sought: true,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "audit",
                auto_ack_percent: 100,
                consumers: 1,
                ..GroupPlan::BASE
            },
        ],
        ..BASE
    },
    QueuePlan {
        name: "plain",
        lanes: 2,
        dedup_window_seconds: 0,
        transaction_ids: false,
        producers: 1,
        groups: &[GroupPlan {
            name: "workers",
            fails: true,
            consumers: 2,
            sought: true,
            ..GroupPlan::BASE
        }],
        ..BASE
    },
];

/// Lanes that messages are handed on to.
const FORWARD_LANES: u32 = 4;
