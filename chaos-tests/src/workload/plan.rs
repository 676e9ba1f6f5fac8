//! The default load of the fault runs.

use laneway_sim::workload::{GroupPlan, QueuePlan};

use crate::api::QUEUE_MODE_GROUP;

/// The load of [`crate::kill9`] and others: of everything something.
pub(crate) const QUEUES: &[QueuePlan] = &[
    QueuePlan {
        name: "orders",
        lanes: 6,
        retry_limit: 2,
        producers: 3,
        groups: &[
            GroupPlan {
                name: QUEUE_MODE_GROUP,
                fails: true,
                consumers: 4,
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
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "events",
        lanes: 4,
        retry_limit: 1,
        dedup_window_seconds: 600,
        producers: 2,
        groups: &[
            GroupPlan {
                name: "billing",
                fails: true,
                consumers: 3,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "audit",
                auto_ack_percent: 100,
                consumers: 2,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "mixed",
                auto_ack_percent: 40,
                bare_acks: true,
                consumers: 2,
                ..GroupPlan::BASE
            },
        ],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "lossy",
        lanes: 3,
        retry_limit: 1,
        keeps_dead_letters: false,
        producers: 1,
        groups: &[GroupPlan {
            name: "droppers",
            fails: true,
            consumers: 2,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "plain",
        lanes: 3,
        dedup_window_seconds: 0,
        transaction_ids: false,
        producers: 2,
        groups: &[GroupPlan {
            name: "workers",
            fails: true,
            consumers: 3,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "trimmed",
        lanes: 3,
        retry_limit: 0,
        trims: true,
        producers: 2,
        groups: &[
            GroupPlan {
                name: "first",
                fails: true,
                consumers: 2,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "second",
                auto_ack_percent: 50,
                consumers: 2,
                ..GroupPlan::BASE
            },
        ],
        ..QueuePlan::BASE
    },
];
