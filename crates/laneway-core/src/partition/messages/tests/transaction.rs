use bytes::Bytes;

use super::*;
use crate::command::{Bundle, FinishBundle, PrepareBundle, WithNacks};
use crate::ids::BundleId;
use crate::messages::controls::{ControlItem, OnDuplicate};
use crate::messages::jobs::Keep;
use crate::parking::MessageAction;
use crate::reply::BundleEnd;
use crate::state::{
    self, LaneWork, MessageFailure, MessagePart, StateCommand, StatePart, StateReply, Transaction,
};

const ID: BundleId = BundleId(9);
const PENDING: MessageReply = MessageReply::Rejected(Rejection::KeyPending);

/// A partition with one message in flight.
fn leased() -> (Driver, Vec<Leased>) {
    let mut driver = Driver::new(QueueType::Standard);
    driver.send("", &[0]);
    let leased = driver.receive(SOURCE, 1);
    (driver, leased)
}

/// Acknowledges the messages in the source queue, and sends one to the other queue.
fn forward(leased: &[Leased]) -> Vec<MessagePart> {
    let mut acks = part(SOURCE, 0);
    acks.acks = leased.iter().map(|leased| leased.receipt).collect();
    vec![acks, part(DLQ, 1)]
}

fn part(queue: QueueId, sends: usize) -> MessagePart {
    let lane = SendLane {
        slot: Slot(7),
        group: String::new(),
        items: vec![SendItem::default()],
        block: Block { at: 1, bytes: 2 },
    };
    MessagePart {
        queue,
        acks: Vec::new(),
        send: SendBatch {
            version: CatalogVersion(2),
            idempotency: None,
            lanes: vec![lane; sends],
        },
        controls: vec![ControlItem::default(); sends],
        keeps: vec![Keep::No; sends],
    }
}

impl Driver {
    /// Also checks that the indexes and the gauge follow from the rows.
    fn checked(&mut self, command: Command) -> Reply {
        let outcome = self.machine.apply(command);
        self.changes.extend(outcome.changes);
        self.machine.check_gauge();
        let tables = &mut self.machine.tables.messages;
        let maintained = std::mem::take(&mut tables.index);
        tables.finish_load().unwrap();
        assert_eq!(maintained, tables.index);
        outcome.reply
    }

    fn transact(&mut self, prepare: Option<BundleId>, parts: Vec<MessagePart>) -> Result<(), MessageFailure> {
        let (bundle, contexts) = (Bundle::default(), Vec::new());
        let lanes = match prepare {
            None => LaneWork::Whole(WithNacks {
                command: bundle,
                contexts,
            }),
            Some(id) => {
                let command = PrepareBundle {
                    id,
                    decider: PartitionId(0),
                    bundle,
                    payload: Bytes::from(vec![0; 13]),
                    keys: Vec::new(),
                };
                LaneWork::Prepare(WithNacks { command, contexts })
            }
        };
        let transaction = Transaction {
            lanes,
            state: StatePart::default(),
            frames: Block { at: 10, bytes: 3 },
        };
        match self.checked(Command::State(StateCommand::TransactMessages(
            Box::new(transaction),
            parts,
        ))) {
            Reply::State(StateReply::Evaluated { .. }) => Ok(()),
            Reply::State(StateReply::Rejected(state::Rejection::Messages(_, failure))) => Err(failure),
            other => panic!("{other:?}"),
        }
    }

    fn finish(&mut self, commit: bool) -> BundleEnd {
        let finish = FinishBundle {
            id: ID,
            commit,
            others: Vec::new(),
            block: Block { at: 100, bytes: 13 },
        };
        match self.checked(Command::FinishBundle(finish)) {
            Reply::BundleFinished(end) => end,
            other => panic!("{other:?}"),
        }
    }

    /// Where the payload of the last stored message begins in its entry.
    fn last_stored_at(&self) -> Option<u32> {
        self.changes.iter().rev().find_map(|change| match change {
            StoreChange::Stored { block, .. } => Some(block.at),
            _ => None,
        })
    }
}

#[test]
fn ack_and_send_apply_together_and_only_once() {
    let (mut driver, leased) = leased();
    driver.transact(None, forward(&leased)).unwrap();
    assert_eq!(driver.last_stored_at(), Some(11));
    let repeat = driver.transact(None, forward(&leased));
    assert_eq!(repeat, Err(MessageFailure::Receipt(0, ReceiptError::Gone)));
    assert_eq!([driver.counts(SOURCE), driver.counts(DLQ)], [[0; 3], [1, 0, 0]]);
    assert_eq!(driver.settle(&leased, SettleAction::Ack), Ok(()));
}

#[test]
fn stale_receipt_duplicate_or_changed_queue_applies_nothing() {
    let (mut driver, first) = leased();
    driver.pass(30);
    for (error, counts) in [
        (ReceiptError::Expired, [1, 0, 0]),
        (ReceiptError::Superseded, [0, 1, 0]),
    ] {
        for prepare in [None, Some(ID)] {
            assert_eq!(
                driver.transact(prepare, forward(&first)),
                Err(MessageFailure::Receipt(0, error))
            );
        }
        assert_eq!([driver.counts(SOURCE), driver.counts(DLQ)], [counts, [0; 3]]);
        driver.receive(SOURCE, 1);
    }

    let (mut driver, live) = leased();
    let mut parts = forward(&live);
    parts[1].send.lanes[0].items[0].known = Some(Sent {
        offset: Offset(0),
        wall: WallTime(0),
        duplicate: true,
    });
    assert_eq!(driver.transact(None, parts), Err(MessageFailure::Duplicate(0)));
    driver.change(DLQ, |_| {});
    assert_eq!(
        driver.transact(None, forward(&live)),
        Err(MessageFailure::Queue(Rejection::Outdated))
    );
    assert_eq!([driver.counts(SOURCE), driver.counts(DLQ)], [[0, 1, 0], [0; 3]]);
}

#[test]
fn prepared_ack_holds_its_message_and_prepared_send_is_invisible() {
    let (mut driver, leased) = leased();
    let receipt = leased[0].receipt;
    driver.transact(Some(ID), forward(&leased)).unwrap();
    driver.pass(3_600);
    assert_eq!([driver.receive(SOURCE, 1), driver.receive(DLQ, 1)], [[], []]);
    let nack = Settle {
        receipts: vec![(receipt, NACK)],
        lenient: true,
    };
    for operation in [
        Operation::Settle(nack),
        Operation::Transfer(vec![Transfer { receipt, to: None }]),
        Operation::Intervene(vec![(receipt.position, MessageAction::Delete)]),
    ] {
        assert_eq!(driver.run(SOURCE, operation), PENDING);
    }
    let rival = driver.transact(None, forward(&leased));
    assert_eq!(rival, Err(MessageFailure::Queue(Rejection::KeyPending)));
    // The decision is final, whatever has changed since.
    driver.change(DLQ, |_| {});
    driver.finish(true);
    assert_eq!([driver.counts(SOURCE), driver.counts(DLQ)], [[0; 3], [1, 0, 0]]);
    assert_eq!(driver.last_stored_at(), Some(111));
}

#[test]
fn abort_restores_the_deadline() {
    let (mut driver, leased) = leased();
    driver
        .transact(Some(ID), forward(&[leased[0], leased[0]]))
        .unwrap();
    driver.pass(29);
    assert_eq!(driver.finish(false), BundleEnd::Aborted);
    assert_eq!(driver.receive(SOURCE, 1), []);
    driver.pass(1);
    assert_eq!(driver.receive(SOURCE, 1)[0].receive_count, 2);
    assert_eq!(driver.counts(DLQ), [0; 3]);
}

#[test]
fn purge_and_deletion_do_not_change_the_decision() {
    for commit in [false, true] {
        let (mut driver, leased) = leased();
        driver.transact(Some(ID), forward(&leased)).unwrap();
        driver.run(SOURCE, Operation::Purge);
        driver.apply(MessageCommand::Trim);
        driver.finish(commit);
        assert_eq!(
            [driver.counts(SOURCE), driver.counts(DLQ)],
            [[0; 3], [commit.into(), 0, 0]]
        );
    }
    let (mut driver, leased) = leased();
    driver.transact(Some(ID), forward(&leased)).unwrap();
    driver.delete(DLQ);
    let BundleEnd::Committed(Some(bundled)) = driver.finish(true) else {
        panic!("it was prepared")
    };
    assert_eq!((&bundled.pushes[1], driver.counts(SOURCE)), (&None, [0; 3]));
}

#[test]
fn send_takes_the_unique_key_of_the_message_that_it_acknowledges() {
    let mut driver = Driver::new(QueueType::Standard);
    let mut again = part(SOURCE, 1);
    again.controls[0].unique = Some(OnDuplicate::Ignore);
    driver.transact(None, vec![again.clone()]).unwrap();
    again.acks = vec![driver.receive(SOURCE, 1)[0].receipt];
    driver.transact(None, vec![again]).unwrap();
    assert_eq!(driver.counts(SOURCE), [1, 0, 0]);
}
