//! Proposes what clients and a leader would, and also delays and repeats their commands.

use std::collections::BTreeSet;
use std::sync::Arc;

use laneway_core::command::{Block, DeleteQueue};
use laneway_core::ids::{BundleId, CatalogVersion, MessageId, PartitionId, QueueId, Slot};
use laneway_core::messages::controls::{ControlOp, dead_letter_group};
use laneway_core::messages::jobs::JobId;
use laneway_core::messages::*;
use laneway_core::parking::MessageAction;
use laneway_core::slots::Split;
use laneway_core::time::WallTime;
use laneway_sim::model::messages::Lockstep;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

/// Index of the dead-letter queue in [`Generator::queues`]. The others are its sources.
pub(super) const DLQ: usize = 0;

pub(super) struct Generator {
    pub(super) pair: Lockstep,
    pub(super) rng: StdRng,
    queue_type: QueueType,
    pub(super) has_jobs: bool,
    pub(super) has_workflows: bool,
    /// The jobs that were seen in a queue, until their records expire.
    pub(super) jobs: BTreeSet<JobId>,
    pub(super) partition: PartitionId,
    /// The slots that new messages go to.
    pub(super) slots: [Slot; 2],
    pub(super) queues: [QueueId; 3],
    pub(super) receipts: Vec<(QueueId, Receipt)>,
    pub(super) prepared: Vec<BundleId>,
    /// Commands that arrive late, or for a second time.
    late: Vec<MessageCommand>,
}

impl Generator {
    pub(super) fn new(seed: u64, queue_type: QueueType, has_jobs: bool) -> Self {
        Self {
            pair: Lockstep::new(PartitionId(0)),
            rng: StdRng::seed_from_u64(seed),
            queue_type,
            has_jobs,
            has_workflows: false,
            jobs: BTreeSet::new(),
            partition: PartitionId(0),
            slots: [Slot(0), Slot(1)],
            queues: [QueueId(0); 3],
            receipts: Vec::new(),
            prepared: Vec::new(),
            late: Vec::new(),
        }
    }

    /// Splits the partition once, and goes on with one of its halves.
    pub(super) fn split(&mut self) -> Result<(), String> {
        if self.slots[0] == self.slots[1] || self.pair.holds_batch() || !self.prepared.is_empty() {
            return Ok(());
        }
        let mut child = self.pair.split(Split {
            initial: 1,
            child: PartitionId(1),
        })?;
        for half in [&mut self.pair, &mut child] {
            half.begin_entry(half.machine.stamps());
            half.compare()?;
        }
        if self.rng.random() {
            (self.pair, self.partition) = (child, PartitionId(1));
        }
        self.slots = [Slot(self.partition.0); 2];
        self.receipts
            .retain(|(_, receipt)| receipt.position.lane.slot() == self.slots[0]);
        self.jobs.retain(|id| id.slot() == self.slots[0]);
        self.late.clear();
        Ok(())
    }

    pub(super) fn next_command(&mut self) -> MessageCommand {
        self.pass_time();
        loop {
            if !self.late.is_empty() && self.rng.random_ratio(1, 4) {
                return self.late.remove(self.rng.random_range(0..self.late.len()));
            }
            let Some(command) = self.draw() else { continue };
            if matches!(command, MessageCommand::PutQueue(_)) || self.rng.random_ratio(9, 10) {
                return command;
            }
            self.late.push(command);
        }
    }

    pub(super) fn observe(&mut self, command: MessageCommand, reply: MessageReply) {
        if let MessageCommand::Queue {
            queue,
            operation,
            replay_key,
        } = &command
        {
            match (operation, reply) {
                (_, MessageReply::Received(received)) => {
                    self.receipts
                        .extend(received.messages.iter().map(|leased| (*queue, leased.receipt)));
                    // A repeat needs a new nonce, as a new request has.
                    let again = MessageCommand::Queue {
                        queue: *queue,
                        replay_key: *replay_key,
                        operation: self.receive(),
                    };
                    return self.late.extend(self.rng.random_ratio(1, 10).then_some(again));
                }
                (
                    Operation::Import(import)
                    | Operation::ImportUnexpired(import)
                    | Operation::Control(ControlOp::Import(import, ..)),
                    MessageReply::Imported(result),
                ) => {
                    let finish = FinishBatch {
                        redrive: import.redrive,
                        batch: import.batch,
                        result,
                    };
                    self.late
                        .push(MessageCommand::on(*queue, Operation::FinishBatch(finish)));
                }
                _ => {}
            }
        }
        self.late.extend(self.rng.random_ratio(1, 10).then_some(command));
    }

    pub(super) fn pick<T: Clone>(&mut self, values: &[T]) -> T {
        values.choose(&mut self.rng).expect("there are values").clone()
    }

    /// Whole and half seconds often hit a deadline exactly.
    fn pass_time(&mut self) {
        let ms = match self.rng.random_range(0..200) {
            0 => self.pick(&[60_000, 595_000]),
            1..60 => return,
            _ => self.pick(&[0, 0, 0, 500, 1000]),
        };
        let mut stamps = self.pair.machine.stamps();
        stamps.lease.0 += ms * 1000;
        stamps.wall.0 += ms * 1000;
        self.pair.begin_entry(stamps);
    }

    fn next_version(&self) -> CatalogVersion {
        CatalogVersion(self.pair.machine.catalog_version().0 + 1)
    }

    fn draw(&mut self) -> Option<MessageCommand> {
        let index = self.pick(&[DLQ, 1, 1, 2]);
        let mut queue = self.queues[index];
        let Some(row) = self.pair.machine.messages().queue(queue).cloned() else {
            return Some(self.create(index));
        };
        if self.has_workflows && self.rng.random_ratio(2, 3) {
            return self.draw_workflow(&row);
        }
        let operation = match self.rng.random_range(0..if self.has_jobs { 330 } else { 215 }) {
            0 => {
                self.pair.delete_queue(DeleteQueue {
                    queue,
                    version: self.next_version(),
                });
                return None;
            }
            1 => Operation::Purge,
            2..12 => return Some(self.configure(Queue::clone(&row))),
            12 => return Some(MessageCommand::RaiseRecordLimits),
            13 => return Some(MessageCommand::FreeCancels),
            14..22 => return Some(MessageCommand::Trim),
            22..26 => self.expire(&row)?,
            26..140 if index == DLQ && self.rng.random_ratio(3, 4) => return self.redrive(&row),
            26..55 => self.send(&row),
            55..110 => self.receive(),
            110..140 => self.dead_letter(queue)?,
            200..215 => self.intervene(queue)?,
            215..225 => self.expire(&row)?,
            225..245 => self.receive(),
            245.. => self.draw_job(&row)?,
            _ => {
                queue = self
                    .receipts
                    .last()
                    .filter(|_| self.rng.random_ratio(9, 10))
                    .map_or(queue, |last| last.0);
                self.settle()?
            }
        };
        let keyed = matches!(
            operation,
            Operation::Receive(_) | Operation::Settle(_) | Operation::Purge
        ) && self.rng.random_ratio(1, 4);
        Some(MessageCommand::Queue {
            queue,
            replay_key: keyed.then(|| self.rng.random()),
            operation: self.add_controls(queue, operation),
        })
    }

    fn create(&mut self, index: usize) -> MessageCommand {
        let version = self.next_version();
        self.queues[index] = QueueId(version.0);
        self.configure(Queue {
            id: ResourceId::new(WallTime(0), version),
            project: "default".into(),
            name: format!("queue-{index}"),
            queue_type: self.queue_type,
            settings: Settings::default(),
            single_slot: false,
            redrive: None,
            created: WallTime(0),
            updated: WallTime(0),
            version,
        })
    }

    fn configure(&mut self, mut queue: Queue) -> MessageCommand {
        let policy = DeadLetterPolicy {
            queue: ResourceId::new(WallTime(0), CatalogVersion(self.queues[DLQ].0)),
            queue_name: format!("queue-{DLQ}"),
            receives_max: match self.has_workflows && self.rng.random_ratio(1, 4) {
                true => DeadLetterPolicy::UNLIMITED,
                false => self.pick(&[1, 1, 2, 4]),
            },
        };
        let retry = RetryPolicy {
            delay_seconds: self.pick(&[0, 1, 2]),
            backoff: self.pick(&[Backoff::Fixed, Backoff::Exponential]),
            delay_seconds_max: 5,
        };
        queue.settings = Settings {
            visibility_seconds: self.pick(&[1, 3, 10]),
            retention_seconds: self.pick(&[60, 3600]),
            delay_seconds: self.pick(&[0, 0, 0, 2]),
            paused: self.rng.random_ratio(1, 12),
            dead_letter: (queue.queue_id() != self.queues[DLQ] && self.rng.random_ratio(5, 6))
                .then_some(policy),
            retry: self.pick(&[None, Some(retry)]),
            ..Settings::default()
        };
        let mut patch = QueuePatch::default();
        patch.set_parks(self.rng.random_ratio(1, 3));
        if self.has_jobs {
            self.draw_job_settings(&mut patch);
        }
        let entries = patch.metadata.into_iter();
        queue.settings.metadata = entries.filter_map(|(key, value)| Some((key, value?))).collect();
        self.put(queue)
    }

    fn put(&self, mut queue: Queue) -> MessageCommand {
        queue.version = self.next_version();
        MessageCommand::PutQueue(Arc::new(queue))
    }

    fn send(&mut self, queue: &Queue) -> Operation {
        let duplicate = Sent {
            offset: Position::MIN.offset,
            wall: WallTime(0),
            duplicate: true,
        };
        let mut lanes = Vec::new();
        let first = self.rng.random_range(0..3_u16);
        for lane in first..first + self.pick(&[1, 1, 2]) {
            let slot = self.slots[usize::from(lane % 2)];
            // The largest batch spans two pages of delivery records.
            let count = self.pick(&[1, 1, 1, 1, 2, 2, 2, 3, 3, 3, 5, 40]);
            let items = (0..count).map(|_| SendItem {
                delay_seconds: self.pick(&[None, None, None, Some(0), Some(4)]),
                known: self.rng.random_ratio(1, 15).then_some(duplicate),
                ..SendItem::default()
            });
            let items = items.collect();
            let mut group = if queue.is_fifo() {
                lane.to_string()
            } else {
                String::new()
            };
            // As a topic sends its dead letters.
            if queue.queue_id() == self.queues[DLQ] && count == 2 {
                group = dead_letter_group(self.queues[1], &group);
            }
            lanes.push(SendLane {
                slot,
                group,
                items,
                block: Block::default(),
            });
        }
        Operation::Send(SendBatch {
            version: queue.version,
            idempotency: None,
            lanes,
        })
    }

    pub(super) fn receive(&mut self) -> Operation {
        Operation::Receive(Receive {
            nonce: self.rng.random(),
            messages_max: self.pick(&[1, 2, 5, 10, 100]),
            visibility_seconds: self.pick(&[None, None, Some(0), Some(2)]),
            in_flight_max: self.pick(&[4, 1000, 1000, 1000]),
        })
    }

    fn settle(&mut self) -> Option<Operation> {
        let mut receipts = Vec::new();
        for _ in 0..self.pick(&[1, 3, 12]) {
            let recent = self.pick(&[4, 12, 60]);
            let (_, receipt) = *self.receipts.rchunks(recent).next()?.choose(&mut self.rng)?;
            let action = match self.rng.random_range(0..10) {
                0..4 => SettleAction::Ack,
                4..7 => SettleAction::Nack {
                    delay_seconds: self.pick(&[None, None, Some(0), Some(3)]),
                    error: self.pick(&[None, Some("a"), Some("b")]).map(str::to_owned),
                },
                7 => SettleAction::Release,
                _ => SettleAction::Visibility {
                    seconds: self.pick(&[0, 0, 1, 1, 5, 5, 5, 43_200]),
                },
            };
            receipts.push((receipt, action));
        }
        Some(Operation::Settle(Settle {
            receipts,
            lenient: self.rng.random_ratio(1, 5),
        }))
    }

    fn expire(&mut self, queue: &Queue) -> Option<Operation> {
        let machine = &self.pair.machine;
        let lanes: Vec<_> = machine.messages().lanes_by_age(queue.queue_id(), None).collect();
        let (lane, row) = *lanes.choose(&mut self.rng)?;
        let cutoff = queue.settings.retention_cutoff(machine.stamps().wall);
        let end = row.head.plus(self.rng.random_range(0..=row.tail.0 - row.head.0));
        Some(Operation::Expire(vec![ExpiredPrefix {
            lane,
            end,
            cutoff,
            oldest: cutoff,
        }]))
    }

    pub(super) fn dead_letter(&mut self, queue: QueueId) -> Option<Operation> {
        let (count, keeps_age) = (self.pick(&[2, 100]), self.rng.random_ratio(3, 4));
        let (tables, since) = (self.pair.machine.messages(), self.pair.machine.stamps().wall);
        let copies = tables
            .dead_letters_due(queue, count)
            .into_iter()
            .map(|message| DeadLetterCopy {
                from: message.position,
                age: keeps_age.then(|| {
                    let rank = message.position.offset;
                    match rank.0 % 3 {
                        0 => Age { since, rank },
                        id => Age { since, rank }.tagged(MessageId(id.into())),
                    }
                }),
                block: Block::default(),
            });
        Some(Operation::DeadLetter {
            target: tables.dead_letter_target(queue)?,
            messages: copies.collect(),
        })
    }

    /// Mostly on the head of a lane.
    fn intervene(&mut self, queue: QueueId) -> Option<Operation> {
        let dead_letter = MessageAction::DeadLetter {
            target: self.queues[DLQ],
            block: Block::default(),
        };
        let mut actions = Vec::new();
        for _ in 0..self.pick(&[1, 1, 3]) {
            let behind = self.pick(&[0, 0, 0, 1]);
            let action = self.pick(&[
                MessageAction::Retry,
                MessageAction::Retry,
                MessageAction::Delete,
                dead_letter.clone(),
                MessageAction::Resume(None),
                MessageAction::Resume(Some("fixed".into())),
            ]);
            let tables = self.pair.machine.messages();
            let lanes: Vec<_> = tables.lanes_by_age(queue, None).map(|(lane, _)| lane).collect();
            let start = Position::start_of(*lanes.choose(&mut self.rng)?);
            actions.push((tables.messages_from(start).nth(behind)?.position, action));
        }
        Some(Operation::Intervene(actions))
    }

    /// The next step of the queue's redrive.
    fn redrive(&mut self, row: &Queue) -> Option<MessageCommand> {
        let Some(mut task) = row.redrive else {
            let redrive = Some(ActiveRedrive {
                id: ResourceId::new(WallTime(0), self.next_version()),
                destination: self.pick(&[None, Some(self.queues[2])]),
                destination_slot: None,
                as_new_messages: false,
                stopping: false,
            });
            return Some(self.put(Queue {
                redrive,
                ..row.clone()
            }));
        };
        if self.rng.random_ratio(1, 20) {
            task.stopping = true;
            return Some(self.put(Queue {
                redrive: Some(task),
                ..row.clone()
            }));
        }
        let (queue, redrive, count) = (row.queue_id(), task.id, self.pick(&[1, 5, 50]));
        let tables = self.pair.machine.messages();
        let (_, progress) = tables.redrive(queue, redrive)?;
        if progress.held.is_empty() {
            return Some(match tables.redrive_backlog(queue, redrive).take(count).last() {
                Some(last) if !task.stopping => MessageCommand::on(queue, hold(redrive, last.position)),
                _ => self.put(Queue {
                    redrive: None,
                    ..row.clone()
                }),
            });
        }
        let copies = progress.held.iter().filter_map(|&from| {
            tables.state_at(queue, from)?;
            let name = &tables.lane(queue, from.lane)?.name;
            Some(RedriveCopy {
                from,
                queue: task.destination.or(name.source)?,
                slot: name.slot,
                group: name.group.clone(),
                age: tables.messages_from(from).next()?.age(),
                block: Block::default(),
            })
        });
        let import = Import {
            redrive,
            from: PartitionId(0),
            batch: progress.batch,
            messages: copies.collect(),
        };
        if let Some(copy) = import.messages.first()
            && self.rng.random_ratio(1, 15)
        {
            self.pair.delete_queue(DeleteQueue {
                queue: copy.queue,
                version: self.next_version(),
            });
        }
        let import = if import.batch.is_multiple_of(2) {
            Operation::ImportUnexpired(import)
        } else {
            Operation::Import(import)
        };
        Some(MessageCommand::on(queue, self.add_controls(queue, import)))
    }
}

/// Redrives take turns at the kinds of hold.
fn hold(redrive: ResourceId, through: Position) -> Operation {
    if redrive.0.is_multiple_of(4) {
        Operation::Hold { redrive, through }
    } else if redrive.0.is_multiple_of(2) {
        Operation::HoldV2 { redrive, through }
    } else {
        Operation::HoldDeadLetters { redrive, through }
    }
}
