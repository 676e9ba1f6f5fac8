//! The generator's commands for job controls.

use laneway_core::command::Block;
use laneway_core::ids::{QueueId, Slot};
use laneway_core::messages::controls::*;
use laneway_core::messages::jobs::Recipient;
use laneway_core::messages::limits::{Limit, Rate};
use laneway_core::messages::*;
use laneway_core::time::WallTime;
use rand::Rng;
use rand::seq::IteratorRandom;

use super::generator::Generator;

impl Generator {
    pub(super) fn draw_job(&mut self, queue: &Queue) -> Option<Operation> {
        let id = queue.queue_id();
        let operation = match self.rng.random_range(0..100) {
            0..6 if self.has_workflows => self.restore(id)?,
            0..45 => self.send_jobs(queue),
            45..65 => self.release_due(queue),
            65..73 => {
                let (from, due) = (self.any_message(id)?.position, self.due());
                let ready = RequeueTo::Ready(self.group(queue, from.lane.slot()));
                let to = self.pick(&[RequeueTo::Later(due), RequeueTo::Later(due), ready]);
                ControlOp::Requeue(vec![self.requeue(from, to)])
            }
            73..80 => ControlOp::Cancel(self.any_message(id)?.position),
            80..88 => self.pick(&[ControlOp::Expire, ControlOp::Expire, ControlOp::Supersede]),
            88..92 => ControlOp::Fence(self.token(id)),
            92..99 => {
                let (receipt, target) = (self.any_message(id)?, self.pick(&self.queues.clone()));
                let to = self.pick(&[
                    None,
                    Some((target, Block::default())),
                    Some((target, Block::default())),
                ]);
                ControlOp::Transfer(
                    vec![Transfer { receipt, to }],
                    self.moved_keys([receipt.position]),
                )
            }
            _ => ControlOp::ForgetSource(self.pick(&[0, 1])),
        };
        Some(Operation::Control(operation))
    }

    pub(super) fn release_due(&mut self, queue: &Queue) -> ControlOp {
        // A leader whose clock is ahead proposes some too early.
        let now = self.pair.machine.stamps().wall;
        let ahead = now.plus_seconds(self.pick(&[0, 0, 2]));
        let due = self
            .pair
            .machine
            .messages()
            .messages_due(queue.queue_id(), ahead, 50);
        let copies = due.into_iter().map(|from| {
            let to = RequeueTo::Ready(self.group(queue, from.lane.slot()));
            self.requeue(from, to)
        });
        ControlOp::Requeue(copies.collect())
    }

    /// Mostly turns an operation into its counterpart with job controls, and a receive into a fair one.
    pub(super) fn add_controls(&mut self, queue: QueueId, operation: Operation) -> Operation {
        let is_fair =
            matches!(&operation, Operation::Receive(receive) if !(receive.nonce / 128).is_multiple_of(7));
        let operation = self.with_controls(queue, operation);
        if is_fair { fair(operation) } else { operation }
    }

    fn with_controls(&mut self, queue: QueueId, operation: Operation) -> Operation {
        let version = self.pair.machine.catalog_version();
        if !self.has_jobs || self.rng.random_ratio(1, 10) {
            return operation;
        }
        let reject_expired = matches!(operation, Operation::ImportUnexpired(_));
        Operation::Control(match operation {
            Operation::Receive(receive) => {
                let token = self.token(queue);
                let grant = Grant {
                    version,
                    token: self.pick(&[None, Some(token)]),
                    priority_min: self.pick(&[0, 0, 0, 0, 1, 5]),
                    debt_us: self.pick(&[0, 500_000, 3_000_000]),
                };
                match self.has_workflows {
                    true if self.rng.random() => {
                        let worker = Recipient {
                            name: None,
                            confirms: self.confirms(),
                        };
                        // Lanes of any queue, also those that are not ready or were purged.
                        let lanes = self.pair.machine.messages().heads().zip((0..4).cycle());
                        let oldest = lanes.map(|((lane, _), count)| (lane, count)).take(64).collect();
                        // A leader names no lanes of FIFO groups, where a count would cut the batch short.
                        let row = self.pair.machine.messages().queue(queue);
                        if row.is_some_and(|row| !row.is_fifo())
                            && receive.nonce.count_ones().is_multiple_of(2)
                        {
                            ControlOp::ReceiveOldest(receive, Some(grant), worker, oldest)
                        } else if receive.nonce.count_ones().is_multiple_of(3) {
                            let lanes = self.pair.machine.messages().heads().map(|(lane, _)| lane);
                            ControlOp::ReceiveRetries(receive, Some(grant), worker, lanes.take(64).collect())
                        } else {
                            ControlOp::ReceiveFor(receive, Some(grant), worker)
                        }
                    }
                    true => ControlOp::ReceiveBy(receive, Some(grant), "worker".into()),
                    false => ControlOp::Receive(receive, grant),
                }
            }
            Operation::Expire(prefixes) => ControlOp::Retention(prefixes),
            Operation::Settle(settle) if self.has_workflows => self.report(settle),
            Operation::Control(ControlOp::Send(send, jobs)) if self.has_workflows => {
                let keeps = self.keeps(&send, &jobs);
                ControlOp::SendKept(send, jobs, keeps)
            }
            Operation::Import(import) | Operation::ImportUnexpired(import) => {
                let keys = self.moved_keys(import.messages.iter().map(|copy| copy.from));
                ControlOp::Import(import, reject_expired, keys)
            }
            other => return other,
        })
    }

    pub(super) fn draw_job_settings(&mut self, patch: &mut QueuePatch) {
        let rate = |count, per_seconds, burst| Some(Rate::new(count, per_seconds).with_burst(burst));
        let rates = [
            rate(1, 1, None),
            rate(4, 2, None),
            rate(4, 2, Some(0)),
            rate(4, 2, Some(2)),
        ];
        let mut limit = || Limit {
            rate: self.pick(&[[None; 4], rates].concat()),
            in_flight_max: self.pick(&[None, None, Some(1), Some(3)]),
        };
        patch.set_limits(limit(), Some(limit()));
        let own_limits = [limit(), limit()];
        for limit in own_limits {
            patch.set_group_limit(&self.tenant(), limit);
        }
        if self.rng.random() {
            patch.set_group_pause(&self.tenant(), Some(UNTIL_RESUMED));
        }
        patch.set_flag(Flag::DeadLetterOnExpiry, self.rng.random());
        patch.set_flag(Flag::DeadLetterOnRetention, self.rng.random());
        patch.set_flag(Flag::Priorities, self.rng.random());
    }

    pub(super) fn send_jobs(&mut self, queue: &Queue) -> ControlOp {
        let (mut lanes, mut jobs) = (Vec::new(), Vec::new());
        for _ in 0..self.pick(&[1, 1, 2, 3]) {
            let slot = self.pick(&self.slots.clone());
            let unique = self.pick(&[None, None, Some(OnDuplicate::Ignore), Some(OnDuplicate::Replace)]);
            let unique = unique.filter(|_| !queue.is_fifo());
            let once = Once {
                source: self.pick(&[0, 1]),
                sequence: self.rng.random_range(0..8),
            };
            let once = self.rng.random_ratio(1, 8).then_some(once);
            let is_scheduled = self.rng.random_ratio(1, 3);
            let count = match (unique, once) {
                (None, None) => self.pick(&[1, 1, 1, 2, 2, 3, 3, 5, 35]),
                _ => 1,
            };
            let mut items = Vec::new();
            for _ in 0..count {
                jobs.push(ControlItem {
                    seed: if unique.is_some() {
                        self.unique_key(slot)
                    } else {
                        self.rng.random()
                    },
                    due: is_scheduled.then(|| self.due()),
                    unique,
                    ttl_ms: self.pick(&[None, None, Some(500), Some(3_000), Some(20_000)]),
                    once,
                });
                let known = Sent {
                    offset: Position::MIN.offset,
                    wall: WallTime(0),
                    duplicate: true,
                };
                items.push(SendItem {
                    delay_seconds: self.pick(&[None, None, Some(0), Some(2)]),
                    known: self.rng.random_ratio(1, 15).then_some(known),
                    ..SendItem::default()
                });
            }
            let group = if is_scheduled {
                SCHEDULED_GROUP.to_owned()
            } else {
                self.group(queue, slot)
            };
            lanes.push(SendLane {
                slot,
                group,
                items,
                block: Block::default(),
            });
        }
        ControlOp::Send(
            SendBatch {
                version: queue.version,
                idempotency: None,
                lanes,
            },
            jobs,
        )
    }

    /// One of the keys that [`Self::group`] draws.
    pub(super) fn tenant(&mut self) -> String {
        let slot = self.pick(&self.slots.clone());
        (slot.0 + self.pick(&[0, 2])).to_string()
    }

    fn group(&mut self, queue: &Queue, slot: Slot) -> String {
        let key = (slot.0 + self.pick(&[0, 2])).to_string();
        if queue.is_fifo() {
            return key;
        }
        lane_group(self.pick(&[0, 0, 1, 9]), self.pick(&["", &key, &key]))
    }

    /// All messages with one unique key are in one slot.
    fn unique_key(&mut self, slot: Slot) -> u128 {
        (slot.0 + self.pick(&[0, 0, 2])).into()
    }

    pub(super) fn moved_keys(&mut self, positions: impl IntoIterator<Item = Position>) -> Vec<MovedKey> {
        let keys = positions.into_iter().filter_map(|from| {
            let (key, sent) = (
                self.unique_key(from.lane.slot()),
                self.pick(&[None, Some(WallTime(0))]),
            );
            self.rng
                .random_ratio(1, 3)
                .then_some(MovedKey { from, key, sent })
        });
        keys.collect()
    }

    fn due(&mut self) -> Due {
        let now = self.pair.machine.stamps().wall;
        let past = Due::At(WallTime(0));
        self.pick(&[
            past,
            Due::At(now.plus_seconds(2)),
            Due::AfterSeconds(1),
            Due::AfterSeconds(70),
        ])
    }

    /// Just below, at or just above the queue's fence.
    fn token(&mut self, queue: QueueId) -> FencingToken {
        let fence = self.pair.machine.messages().control_state(queue).fence;
        FencingToken {
            epoch: (fence.epoch + self.pick(&[0, 1, 1, 1, 2])).saturating_sub(1),
            ..fence
        }
    }

    fn requeue(&mut self, from: Position, to: RequeueTo) -> Requeue {
        Requeue {
            from,
            tag: self.rng.random(),
            sent: WallTime(1),
            to,
            block: Block::default(),
        }
    }

    pub(super) fn any_message(&mut self, queue: QueueId) -> Option<Receipt> {
        let messages = self
            .pair
            .machine
            .messages()
            .queue_messages_from(queue, Position::MIN);
        Some(messages.choose(&mut self.rng)?.receipt())
    }
}

fn fair(operation: Operation) -> Operation {
    Operation::Control(match operation {
        Operation::Receive(receive) => {
            ControlOp::ReceiveFair(receive, None, Recipient::default(), LaneChoice::IN_TURN)
        }
        Operation::Control(ControlOp::Receive(receive, grant)) => {
            ControlOp::ReceiveFair(receive, Some(grant), Recipient::default(), LaneChoice::IN_TURN)
        }
        Operation::Control(ControlOp::ReceiveOldest(receive, grant, worker, lanes)) => {
            ControlOp::ReceiveFair(receive, grant, worker, LaneChoice::Oldest(lanes))
        }
        Operation::Control(ControlOp::ReceiveRetries(receive, grant, worker, lanes)) => {
            let choice = [LaneChoice::Retries, LaneChoice::AllRetries][lanes.len() % 2];
            ControlOp::ReceiveFair(receive, grant, worker, choice(lanes))
        }
        other => return other,
    })
}
