mod controls;
mod delivery;
mod history;
mod moves;
mod order;
mod parking;
mod queue_cost;
mod random;
mod stuck;
mod tenants;
mod transaction;
mod transfer;
mod workflows;

use std::cell::Cell;
use std::sync::Arc;

use super::MessageTables;
use crate::command::{Block, Command, DeleteQueue};
use crate::ids::{CatalogVersion, LaneId, Offset, PartitionId, QueueId, Slot};
use crate::messages::*;
use crate::partition::{Limits, PartitionMachine};
use crate::reply::{Reply, StoreChange};
use crate::time::WallTime;

const SOURCE: QueueId = QueueId(1);
const DLQ: QueueId = QueueId(2);
const NACK: SettleAction = SettleAction::Nack {
    delay_seconds: None,
    error: None,
};

thread_local! {
    static LANE_VISITS: Cell<usize> = const { Cell::new(0) };
}

pub(super) fn count_lane_visit() {
    LANE_VISITS.set(LANE_VISITS.get() + 1);
}

/// A partition with a queue that dead-letters after two receives.
struct Driver {
    machine: PartitionMachine,
    changes: Vec<StoreChange>,
    nonce: u64,
    /// How often the last command looked at a lane.
    lane_visits: usize,
}

fn resource(number: u64) -> ResourceId {
    ResourceId::new(WallTime(0), CatalogVersion(number))
}

fn policy(receives_max: u32) -> Option<DeadLetterPolicy> {
    Some(DeadLetterPolicy {
        queue: resource(DLQ.0),
        queue_name: "q2".into(),
        receives_max,
    })
}

fn offsets(leased: &[Leased]) -> Vec<u64> {
    leased
        .iter()
        .map(|leased| leased.receipt.position.offset.0)
        .collect()
}

fn empty_machine() -> PartitionMachine {
    PartitionMachine::new(PartitionId(0), Limits::default())
}

impl Driver {
    fn new(queue_type: QueueType) -> Self {
        let mut driver = Self {
            machine: empty_machine(),
            changes: Vec::new(),
            nonce: 0,
            lane_visits: 0,
        };
        for (id, dead_letter) in [(SOURCE, policy(2)), (DLQ, None)] {
            driver.apply(MessageCommand::PutQueue(Arc::new(Queue {
                id: resource(id.0),
                project: "default".into(),
                name: format!("q{id}"),
                queue_type,
                settings: Settings {
                    dead_letter,
                    ..Settings::default()
                },
                single_slot: false,
                redrive: None,
                created: WallTime(0),
                updated: WallTime(0),
                version: CatalogVersion(id.0),
            })));
        }
        driver
    }

    fn tables(&self) -> &MessageTables {
        self.machine.messages()
    }

    fn pass(&mut self, seconds: u64) {
        let mut stamps = self.machine.stamps();
        stamps.lease = stamps.lease.plus_ms(seconds * 1000);
        stamps.wall = stamps.wall.plus_seconds(seconds);
        self.machine.begin_entry(stamps);
    }

    /// Also checks that the rows are consistent and that the indexes follow from them.
    fn apply(&mut self, command: MessageCommand) -> MessageReply {
        self.pass(0);
        LANE_VISITS.set(0);
        let outcome = self.machine.apply(Command::Messages(command));
        self.lane_visits = LANE_VISITS.get();
        self.changes.extend(outcome.changes);
        let tables = &mut self.machine.tables.messages;
        let maintained = std::mem::take(&mut tables.index);
        tables.finish_load().unwrap();
        assert_eq!(maintained, tables.index);
        let Reply::Messages(reply) = outcome.reply else {
            panic!("{:?}", outcome.reply)
        };
        reply
    }

    fn run(&mut self, queue: QueueId, operation: Operation) -> MessageReply {
        self.apply(MessageCommand::on(queue, operation))
    }

    fn next_version(&self) -> CatalogVersion {
        CatalogVersion(self.machine.catalog_version().0 + 1)
    }

    fn change(&mut self, queue: QueueId, change: impl FnOnce(&mut Queue)) {
        let mut queue = Queue::clone(self.tables().queue(queue).unwrap());
        change(&mut queue);
        queue.version = self.next_version();
        self.apply(MessageCommand::PutQueue(Arc::new(queue)));
    }

    fn delete(&mut self, queue: QueueId) {
        self.machine.apply(Command::DeleteQueue(DeleteQueue {
            queue,
            version: self.next_version(),
        }));
    }

    /// Sends one message for each delay.
    fn send(&mut self, group: &str, delays: &[u32]) -> MessageReply {
        let items = delays.iter().map(|delay| SendItem {
            delay_seconds: Some(*delay),
            ..SendItem::default()
        });
        let lane = SendLane {
            slot: Slot(7),
            group: group.into(),
            items: items.collect(),
            block: Block::default(),
        };
        self.run(
            SOURCE,
            Operation::Send(SendBatch {
                version: self.next_version(),
                idempotency: None,
                lanes: vec![lane],
            }),
        )
    }

    fn receive_request(&mut self, messages_max: u32) -> Receive {
        self.nonce += 128;
        Receive {
            nonce: self.nonce,
            messages_max,
            visibility_seconds: None,
            in_flight_max: u64::MAX,
        }
    }

    fn receive(&mut self, queue: QueueId, messages_max: u32) -> Vec<Leased> {
        let request = self.receive_request(messages_max);
        match self.run(queue, Operation::Receive(request)) {
            MessageReply::Received(received) => received.messages,
            other => panic!("{other:?}"),
        }
    }

    fn settle_in(
        &mut self,
        queue: QueueId,
        leased: &[Leased],
        action: &SettleAction,
        lenient: bool,
    ) -> Vec<Result<(), ReceiptError>> {
        let receipts = leased
            .iter()
            .map(|leased| (leased.receipt, action.clone()))
            .collect();
        match self.run(queue, Operation::Settle(Settle { receipts, lenient })) {
            MessageReply::Settled { results, .. } => results,
            other => panic!("{other:?}"),
        }
    }

    fn settle(&mut self, leased: &[Leased], action: SettleAction) -> Result<(), ReceiptError> {
        self.settle_in(SOURCE, leased, &action, false)
            .into_iter()
            .collect()
    }

    /// Visible, in flight and delayed.
    fn counts(&self, queue: QueueId) -> [u64; 3] {
        let counts = self.tables().counts(queue);
        [counts.visible, counts.in_flight + counts.moving, counts.delayed]
    }

    fn plan_dead_letters(&self) -> Operation {
        let copies = self
            .tables()
            .dead_letters_due(SOURCE, 100)
            .into_iter()
            .map(|message| DeadLetterCopy {
                from: message.position,
                age: Some(Age {
                    since: self.machine.stamps().wall,
                    rank: message.position.offset,
                }),
                block: Block::default(),
            });
        Operation::DeadLetter {
            target: DLQ,
            messages: copies.collect(),
        }
    }

    fn dead_letter(&mut self) {
        self.run(SOURCE, self.plan_dead_letters());
    }

    fn expire(&mut self, lane: LaneId, end: Offset) {
        let prefix = ExpiredPrefix {
            lane,
            end,
            cutoff: WallTime(0),
            oldest: self.machine.stamps().wall,
        };
        self.run(SOURCE, Operation::Expire(vec![prefix]));
    }
}
