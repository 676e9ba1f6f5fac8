//! Splits: lanes go with their slots, and both halves keep everything else.

use laneway_core::command::{Bundle, Command, Push};
use laneway_core::controls::ControlCommand;
use laneway_core::ids::{DeadLetterId, LaneId, Slot};
use laneway_core::messages::controls::ControlOp;
use laneway_core::messages::{MessageCommand, Operation, Receipt};
use laneway_core::reply::StoreChange;
use laneway_core::slots::{SlotTable, Split, SplitReply};
use laneway_core::state::{MessagePart, StateCommand, Transaction};

use super::Model;

impl Model {
    /// `Ok` if the split would move slots now.
    pub(crate) fn check_split(&self, split: Split) -> Result<(), SplitReply> {
        if split.table().parent(split.child) != Some(self.partition) {
            Err(SplitReply::NotParent)
        } else if self
            .slots
            .as_ref()
            .is_some_and(|slots| slots.count() >= split.count())
        {
            Err(SplitReply::Done)
        } else if self.has_prepared_part() {
            Err(SplitReply::TransactionOpen)
        } else {
            Ok(())
        }
    }

    pub(super) fn split(&mut self, split: Split) -> SplitReply {
        if let Err(reply) = self.check_split(split) {
            return reply;
        }
        let dropped = self.keep_own_slots(split).into_iter();
        self.changes
            .extend(dropped.map(|lane| StoreChange::LaneDropped { lane }));
        SplitReply::Done
    }

    /// The partition that the split creates. It starts from the state before the split's entry.
    pub fn child(&self, split: Split) -> Self {
        let mut child = Self {
            partition: split.child,
            open: Vec::new(),
            ..self.clone()
        };
        child.keep_own_slots(split);
        child
    }

    /// Returns the lanes that belong to the other half.
    fn keep_own_slots(&mut self, split: Split) -> Vec<LaneId> {
        let (slots, partition) = (self.slots.insert(split.table()), self.partition);
        let stays = |lane: LaneId| slots.owner(lane.slot()) == partition;
        self.dead_letters.retain(|row| stays(row.lane));
        self.state
            .records
            .retain(|key, _| slots.owner(key.slot()) == partition);
        self.state.packs.retain(|id, _| slots.owner(id.slot) == partition);
        self.lanes
            .extract_if(.., |lane| !stays(lane.id))
            .map(|lane| lane.id)
            .collect()
    }

    /// Whether such a dead letter would be in this partition now.
    pub(crate) fn would_hold(&self, id: DeadLetterId, lane: LaneId) -> bool {
        match &self.slots {
            Some(slots) => slots.owner(lane.slot()) == self.partition,
            None => id.partition() == self.partition,
        }
    }

    /// Whether a command names a slot that a split gave away.
    pub(crate) fn is_misrouted(&self, command: &Command) -> bool {
        let is_elsewhere = |slots: &SlotTable| {
            named_slots(command)
                .into_iter()
                .any(|slot| slots.owner(slot) != self.partition)
        };
        self.slots.as_ref().is_some_and(is_elsewhere)
    }
}

/// The slots that a command must find here. Other commands act on whichever rows there are.
fn named_slots(command: &Command) -> Vec<Slot> {
    let of_push = |push: &Push| Slot::of(push.queue, &push.lane);
    let of_bundle = |bundle: &Bundle| -> Vec<Slot> {
        let acks = bundle.acks.iter().map(|ack| ack.lane.slot());
        bundle.pushes.iter().map(of_push).chain(acks).collect()
    };
    let of_transaction = |transaction: &Transaction| -> Vec<Slot> {
        let keys = transaction.state.operations.iter().map(|it| it.key.slot());
        keys.chain(of_bundle(transaction.lanes.bundle())).collect()
    };
    match command {
        Command::Push(push) => vec![of_push(push)],
        Command::Ack(ack) => vec![ack.lane.slot()],
        Command::Nack(nack) | Command::NackV2(nack) => vec![nack.ack.lane.slot()],
        Command::Seek(seek) | Command::SeekV2(seek, _) => seek.lane.iter().map(|lane| lane.slot()).collect(),
        Command::Controls(ControlCommand::Intervene(intervention)) => vec![intervention.lane.slot()],
        Command::Bundle(bundle) => of_bundle(bundle),
        Command::BundleV2(bundle) => of_bundle(&bundle.command),
        Command::PrepareBundle(prepare) => of_bundle(&prepare.bundle),
        Command::PrepareBundleV2(prepare) => of_bundle(&prepare.command.bundle),
        Command::State(StateCommand::Transact(transaction)) => of_transaction(transaction),
        Command::State(StateCommand::TransactMessages(transaction, parts)) => {
            let of_parts = parts.iter().flat_map(MessagePart::slots);
            of_parts.chain(of_transaction(transaction)).collect()
        }
        Command::Messages(MessageCommand::Workflow(command)) => vec![command.slot()],
        Command::Messages(MessageCommand::DeleteRecords(command)) => command.slots().collect(),
        Command::Messages(MessageCommand::DeletePacked(entries)) => vec![entries.pack.slot],
        Command::Messages(MessageCommand::Queue { operation, .. }) => operation_slots(operation),
        _ => Vec::new(),
    }
}

fn operation_slots(operation: &Operation) -> Vec<Slot> {
    let of_receipt = |receipt: &Receipt| receipt.position.lane.slot();
    match operation {
        Operation::Send(send)
        | Operation::Control(ControlOp::Send(send, _) | ControlOp::SendKept(send, ..)) => {
            send.lanes.iter().map(|lane| lane.slot).collect()
        }
        Operation::Import(import)
        | Operation::ImportUnexpired(import)
        | Operation::Control(ControlOp::Import(import, ..)) => {
            import.messages.iter().map(|copy| copy.slot).collect()
        }
        Operation::Transfer(transfers) | Operation::Control(ControlOp::Transfer(transfers, _)) => {
            transfers.iter().map(|it| of_receipt(&it.receipt)).collect()
        }
        Operation::Control(ControlOp::Requeue(copies)) => {
            copies.iter().map(|copy| copy.from.lane.slot()).collect()
        }
        Operation::Control(ControlOp::Start(all)) => all.iter().map(of_receipt).collect(),
        Operation::Control(ControlOp::Sleep(sleeps)) => {
            sleeps.iter().map(|it| of_receipt(&it.receipt)).collect()
        }
        Operation::Control(ControlOp::StoreLogs(logs)) => {
            logs.iter().map(|it| of_receipt(&it.receipt)).collect()
        }
        Operation::Control(ControlOp::Append(appends)) => {
            appends.iter().map(|it| of_receipt(&it.receipt)).collect()
        }
        Operation::Control(ControlOp::Wait(sleeps)) => {
            sleeps.iter().map(|(it, _)| of_receipt(&it.receipt)).collect()
        }
        Operation::Control(ControlOp::WakeNamed(wake)) => vec![wake.id.slot()],
        Operation::Control(
            ControlOp::Wake(id, _) | ControlOp::ForgetMemos(id) | ControlOp::ForgetLists(id),
        ) => vec![id.slot()],
        Operation::Control(ControlOp::ReplayEdited(edit)) => vec![edit.position().lane.slot()],
        Operation::Control(ControlOp::Cancel(position)) => vec![position.lane.slot()],
        Operation::Intervene(actions) => actions.iter().map(|(at, _)| at.lane.slot()).collect(),
        other => {
            let settled = other.as_settle().into_iter().flat_map(|it| &it.receipts);
            let in_parts = other.settle_parts().iter().filter_map(|part| part.receipt());
            let all = settled.map(|(receipt, _)| *receipt).chain(in_parts);
            all.map(|it| of_receipt(&it)).collect()
        }
    }
}
