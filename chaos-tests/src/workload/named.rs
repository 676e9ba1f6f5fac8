//! The workloads by name: each puts one part of the broker under load, the first one all of it.

use clap::ValueEnum;
use laneway_sim::workload::{Forwards, GroupPlan, Habit, QueuePlan};

use super::plan::QUEUES;
use crate::api::QUEUE_MODE_GROUP;

/// What clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// Five queues and nine groups that do of everything something.
    MixedGroups,
    /// Many consumers of one group: they complete, extend their leases, are late; one keeps a lane to itself.
    LeaseQueue,
    /// Most claims fail or are given back; budgets are spent all the time.
    RetryBudget,
    /// The first failure makes a dead letter; they are replayed and deleted.
    DeadLetter,
    /// Every second push is sent again; one queue keeps its messages, one forgets what is settled.
    Dedup,
    /// Few messages, and many consumers that wait for them for seconds.
    LongPoll,
    /// Consumers go away in mid-pop, and with leases in their hands.
    ConsumerDeath,
    /// Groups are moved to the end and back to a time while they work.
    Seek,
    /// Messages are handed on from queue to queue by transactions over lanes of different partitions.
    Transfers,
}

impl Workload {
    /// As on the command line.
    pub fn name(self) -> String {
        let value = self.to_possible_value();
        value.map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Its queues.
    pub(crate) fn queues(self) -> &'static [QueuePlan] {
        match self {
            Self::MixedGroups => QUEUES,
            Self::LeaseQueue => LEASE_QUEUE,
            Self::RetryBudget => RETRY_BUDGET,
            Self::DeadLetter => DEAD_LETTER,
            Self::Dedup => DEDUP,
            Self::LongPoll => LONG_POLL,
            Self::ConsumerDeath => CONSUMER_DEATH,
            Self::Seek => SEEK,
            Self::Transfers => TRANSFERS,
        }
    }
}

const LEASE_QUEUE: &[QueuePlan] = &[QueuePlan {
    name: "jobs",
    lanes: 24,
    producers: 4,
    groups: &[GroupPlan {
        name: "workers",
        consumers: 16,
        holds_a_lane: true,
        habit: Habit::Work,
        ..GroupPlan::BASE
    }],
    ..QueuePlan::BASE
}];

const RETRY_BUDGET: &[QueuePlan] = &[
    QueuePlan {
        name: "patient",
        lanes: 8,
        retry_limit: 5,
        producers: 3,
        groups: &[GroupPlan {
            name: "failers",
            fails: true,
            consumers: 10,
            habit: Habit::Fail,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "lossy",
        lanes: 4,
        retry_limit: 2,
        keeps_dead_letters: false,
        producers: 1,
        groups: &[GroupPlan {
            name: "failers",
            fails: true,
            consumers: 4,
            habit: Habit::Fail,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
];

const DEAD_LETTER: &[QueuePlan] = &[
    QueuePlan {
        name: "fragile",
        lanes: 8,
        retry_limit: 0,
        producers: 3,
        groups: &[
            GroupPlan {
                name: "failers",
                fails: true,
                consumers: 8,
                habit: Habit::Fail,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "readers",
                auto_ack_percent: 30,
                consumers: 2,
                ..GroupPlan::BASE
            },
        ],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "fragile-and-trimmed",
        lanes: 4,
        retry_limit: 0,
        trims: true,
        producers: 1,
        groups: &[GroupPlan {
            name: "failers",
            fails: true,
            consumers: 4,
            habit: Habit::Fail,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
];

const DEDUP: &[QueuePlan] = &[
    QueuePlan {
        name: "named",
        lanes: 8,
        producers: 5,
        repeats_percent: 50,
        groups: &[GroupPlan {
            name: "readers",
            consumers: 4,
            habit: Habit::Work,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "named-and-trimmed",
        lanes: 4,
        producers: 3,
        trims: true,
        repeats_percent: 50,
        groups: &[GroupPlan {
            name: "readers",
            consumers: 3,
            habit: Habit::Work,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
];

const LONG_POLL: &[QueuePlan] = &[QueuePlan {
    name: "quiet",
    lanes: 12,
    producers: 1,
    groups: &[
        GroupPlan {
            name: "waiters",
            consumers: 24,
            habit: Habit::Wait,
            ..GroupPlan::BASE
        },
        GroupPlan {
            name: "auto-waiters",
            auto_ack_percent: 60,
            consumers: 12,
            habit: Habit::Wait,
            ..GroupPlan::BASE
        },
    ],
    ..QueuePlan::BASE
}];

const CONSUMER_DEATH: &[QueuePlan] = &[QueuePlan {
    name: "orphans",
    lanes: 12,
    producers: 2,
    groups: &[
        GroupPlan {
            name: "mortals",
            consumers: 14,
            habit: Habit::Die,
            ..GroupPlan::BASE
        },
        GroupPlan {
            name: "auto-mortals",
            auto_ack_percent: 50,
            consumers: 4,
            habit: Habit::Die,
            ..GroupPlan::BASE
        },
    ],
    ..QueuePlan::BASE
}];

const SEEK: &[QueuePlan] = &[
    QueuePlan {
        name: "read-again",
        lanes: 12,
        producers: 3,
        groups: &[
            GroupPlan {
                name: "readers",
                consumers: 4,
                sought: true,
                habit: Habit::Work,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "samplers",
                auto_ack_percent: 40,
                consumers: 3,
                sought: true,
                habit: Habit::Work,
                ..GroupPlan::BASE
            },
            GroupPlan {
                name: "bystanders",
                fails: true,
                consumers: 3,
                ..GroupPlan::BASE
            },
        ],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "tried-again",
        lanes: 4,
        retry_limit: 2,
        keeps_dead_letters: false,
        producers: 1,
        groups: &[GroupPlan {
            name: QUEUE_MODE_GROUP,
            fails: true,
            consumers: 4,
            sought: true,
            habit: Habit::Fail,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
];

const TRANSFERS: &[QueuePlan] = &[
    QueuePlan {
        name: "accounts",
        lanes: 12,
        producers: 3,
        groups: &[GroupPlan {
            name: "couriers",
            consumers: 10,
            forwards: Some(Forwards {
                queue: "postings",
                lanes: 12,
            }),
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "postings",
        lanes: 12,
        groups: &[GroupPlan {
            name: "readers",
            consumers: 4,
            habit: Habit::Work,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
];
