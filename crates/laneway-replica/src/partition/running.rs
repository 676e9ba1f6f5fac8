//! [`Running`], the state of a partition's actor, and how its leader batches queued requests into a [`Draft`]
//! of the next entry. The shared driver (`crate::driver`) calls it, and the other files here add its methods.

use std::ops::DerefMut;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use laneway_core::command::{Ack, AckItem, Bundle, Command, NackContext, Seek, SeekTo};
use laneway_core::controls::ControlCommand;
use laneway_core::history::HistoryCommand;
use laneway_core::ids::PartitionId;
use laneway_core::journal::Position;
use laneway_core::messages::MessageCommand;
use laneway_core::partition::{LaneSizes, PartitionMachine};
use laneway_core::reply::Reply;
use laneway_core::state::{LaneWork, StateCommand};
use laneway_core::time::Stamps;
use laneway_raft::{CommittedEntry, offload};
use laneway_storage::codec;
use laneway_storage::payload::PayloadStore;
use tokio::sync::oneshot;

use super::backpressure::Backpressure;
use super::early_turns::EarlyTurns;
use super::gather::Gathering;
use super::overlay::Overlay;
use super::pipeline::allows_pipelining;
use super::plan::Plan;
use super::ready::Readiness;
use super::state::{DeferredDeletes, Request};
use super::timers::Timers;
use super::upkeep::Upkeep;
use super::{Ask, Caller, LogPosition, OpenError, PartitionHandle, PartitionMsg, Stores};
use crate::admission::overloaded;
use crate::driver::{Depth, Driver, Event, Recovery, Replica};
use crate::journal::JournalWriter;
use crate::options::{NodeLimits, NodeSettings};
use crate::position::At;
use crate::replica::ReplicaContext;
use crate::stores::StoresCut;

pub struct Running {
    pub id: PartitionId,
    pub machine: PartitionMachine,
    /// The last applied entry; `None` before the group's first.
    pub applied: Option<LogPosition>,
    pub(super) driver: Driver<Self>,
    pub(super) handle: Arc<PartitionHandle>,
    pub(super) stores: Arc<Stores>,
    pub(super) context: ReplicaContext,
    pub(super) limits: Arc<NodeLimits>,
    pub(super) ready: Readiness,
    pub(super) backpressure: Backpressure,
    pub(super) overlay: Overlay,
    pub(super) gathering: Gathering,
    pub(super) early_turns: EarlyTurns,
    /// The last entry had no room for all queued requests.
    pub(super) backlogged: bool,
    pub(super) timers: Timers,
    pub(super) releases: DeferredDeletes,
    pub(super) upkeep: Upkeep,
    pub(super) lane_sizes: parking_lot::Mutex<LaneSizes>,
    /// Records applied commands for debugging; off by default.
    pub(super) journal: Option<JournalWriter>,
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Running")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

impl Replica for Running {
    type Handle = PartitionHandle;
    type Machine = PartitionMachine;
    type Request = Request;
    type Reply = Reply;
    type Msg = PartitionMsg;

    fn depth(settings: &NodeSettings) -> Depth {
        let max = usize::from(settings.entries_in_flight_max);
        match &settings.pipeline_faults {
            Some(faults) if faults.is_eager() => Depth::fixed(max),
            _ => Depth::adaptive(max),
        }
    }

    fn recover(driver: Driver<Self>, recovery: Recovery<'_>) -> Result<Self, OpenError> {
        let mut running = super::open::recover(driver, recovery)?;
        running.charge_memory();
        Ok(running)
    }

    fn driver(&mut self) -> &mut Driver<Self> {
        &mut self.driver
    }

    fn machine(&mut self) -> impl DerefMut<Target = PartitionMachine> {
        &mut self.machine
    }

    /// Under overload only new messages are rejected. Consumers are served, since they relieve the partition.
    fn on_request(&mut self, mut request: Request, mut caller: Caller) {
        if request.ask.adds_messages() && self.is_overloaded() {
            drop(caller.answer(Err(overloaded("writes"))));
        } else {
            caller.hold(self.admit_texts(&mut request.ask));
            let admitted = self.admit(&request);
            self.driver.enqueue_within_memory(request, caller, admitted);
        }
    }

    fn postpone_flush(&mut self) -> impl Future<Output = bool> + Send {
        self.gather()
    }

    fn flush(&mut self) {
        let requests = self.driver.queued().len();
        offload(self.handle.link.admission.bytes_in_flight(), || {
            while let Some(stamps) = self.driver.next_stamps() {
                let draft = self.draft_entry(stamps);
                assert_eq!(
                    draft.commands.len(),
                    draft.callers.len(),
                    "one caller per command"
                );
                let encode = |origin| codec::encode_entry_from(origin, stamps, &draft.commands, &draft.blob);
                self.driver.propose(draft.callers, encode);
                if !draft.commands.iter().all(allows_pipelining) {
                    self.driver.drain();
                }
            }
        });
        self.gathering.restart(requests);
    }

    fn apply_batch(&mut self, entries: Vec<CommittedEntry>, done: oneshot::Sender<()>) {
        self.apply_with_splits(entries, done);
    }

    fn apply_commands(&mut self, position: LogPosition, body: &Bytes) {
        self.apply_body(position, body);
    }

    fn stores(&self) -> Option<Arc<Stores>> {
        Some(Arc::clone(&self.stores))
    }

    fn cut_stores(&self) -> Option<StoresCut> {
        Some(self.stores_cut())
    }

    fn on_event(&mut self, event: Event<'_>) {
        self.handle_event(event);
    }

    fn on_message(&mut self, message: PartitionMsg) {
        match message {
            PartitionMsg::Tick => self.tick(),
            PartitionMsg::Retain => {
                self.release_values();
                self.start_upkeep();
                self.expire_replies();
                self.review_backpressure();
            }
            PartitionMsg::Upkeep => self.step_upkeep(),
            PartitionMsg::Read(read) => read(self),
        }
    }
}

impl Running {
    /// The position of the last applied entry.
    pub fn position(&self) -> Position {
        self.applied.unwrap_or_default().in_partition(self.id)
    }

    /// The stamps that an entry would get now. Unless this replica serves, those of the last applied entry.
    pub fn now(&self) -> Stamps {
        self.driver.peek_stamps().unwrap_or_else(|| self.machine.stamps())
    }

    pub fn payloads(&self) -> &PayloadStore {
        &self.stores.payloads
    }

    /// Queues a command that the leader issues itself, such as a tick. Nobody waits for its reply.
    pub(super) fn propose_internal(&mut self, command: Command) {
        self.driver
            .enqueue(Ask::Command(command, Bytes::new()).into(), None);
    }

    /// Whether a request queued now might time out before its turn.
    fn is_overloaded(&self) -> bool {
        let wait_max = Duration::from_millis(self.limits.leader_wait_ms) / 3;
        let oldest = || self.driver.queued().find_map(|(_, caller)| caller.as_ref());
        self.backlogged && oldest().is_some_and(|caller| caller.waited() > wait_max)
    }

    /// Takes requests from the queue until the entry is full, or the next one has to wait.
    fn draft_entry(&mut self, stamps: Stamps) -> Draft {
        let bytes_max = self.limits.entry_bytes_max as usize;
        let (mut draft, fence_error) = (Draft::new(stamps), self.fence_error());
        self.overlay.begin_entry(self.driver.next_proposal());
        while draft.bytes < bytes_max {
            let Some((next, _)) = self.driver.queued().next() else {
                break;
            };
            if self.driver.has_in_flight() && !self.is_independent(next) {
                self.driver.drain();
                break;
            }
            // A split is alone in its entry, so that replicas can write the child just before applying it.
            let is_split = next.ask.is_split();
            if is_split && !draft.commands.is_empty() {
                break;
            }
            let Some((request, caller)) = self.driver.dequeue() else {
                break;
            };
            if let Some(error) = fence_error.as_ref().filter(|_| !request.ask.passes_fence()) {
                if let Some(caller) = caller {
                    drop(caller.answer(Err(error.clone())));
                }
                continue;
            }
            self.add_to_draft(request, caller, &mut draft);
            // Reclaiming lanes changes where new lanes start, so later offsets cannot be predicted. A
            // transaction's plan must know which keys are packed.
            let ends_entry = matches!(
                draft.commands.last(),
                Some(Command::ReclaimLanes(_) | Command::State(StateCommand::PackKeys(_)))
            );
            if is_split || ends_entry {
                break;
            }
        }
        self.backlogged = draft.bytes >= bytes_max && self.driver.queued().len() > 0;
        draft
    }

    /// Whether the command leases messages while failure histories are not yet switched on.
    fn is_first_delivery(&self, command: &Command) -> bool {
        let leases = match command {
            Command::Messages(MessageCommand::Queue { operation, .. }) => operation.is_receive(),
            other => matches!(other, Command::Claim(_)),
        };
        leases && !self.machine.keeps_histories()
    }

    fn add_to_draft(
        &mut self,
        Request { ask, state, .. }: Request,
        caller: Option<Caller>,
        draft: &mut Draft,
    ) {
        if caller.as_ref().is_some_and(|caller| !caller.try_accept()) {
            return;
        }
        let plan = match (ask, state) {
            (Ask::Changes(changes), _) => return draft.put_changes(changes, caller),
            (ask, Some(state)) => self.plan_with_state(ask, *state, draft),
            (ask, None) => self.plan(ask, draft),
        };
        match plan {
            Plan::Propose(command) => {
                if self.is_first_delivery(&command) {
                    let enable = Command::Controls(ControlCommand::History(HistoryCommand::Enable));
                    draft.put_changes(vec![enable], None);
                }
                draft.bytes += COMMAND_BYTES_GUESS + listed_bytes(&command);
                draft.commands.push(command);
                draft.callers.push(caller);
            }
            Plan::Answer(answer) => {
                if let Some(caller) = caller {
                    let position = self.position();
                    drop(caller.answer(answer.map(|answer| At { position, answer })));
                }
            }
        }
    }
}

/// The estimated size of a command in an entry, without its payload and lists.
const COMMAND_BYTES_GUESS: usize = 160;

/// The estimated size of a command's lists in an entry.
fn listed_bytes(command: &Command) -> usize {
    let text = |text: &Option<String>| text.as_ref().map_or(0, String::len);
    let item =
        |item: &AckItem| 16 + 8 * item.candidates.len() + text(&item.transaction_id) + text(&item.error);
    let ack = |ack: &Ack| ack.items.iter().map(item).sum::<usize>();
    let acks = |bundle: &Bundle, contexts: &[NackContext]| {
        bundle
            .acks
            .iter()
            .map(ack)
            .chain(contexts.iter().map(NackContext::bytes))
            .sum::<usize>()
    };
    match command {
        Command::Push(push) => 16 * push.items.len(),
        Command::Ack(one) => ack(one),
        Command::Nack(nack) | Command::NackV2(nack) => ack(&nack.ack) + nack.context.bytes(),
        Command::BundleV2(bundle) => acks(&bundle.command, &bundle.contexts),
        Command::PrepareBundleV2(prepare) => {
            prepare.command.payload.len() + acks(&prepare.command.bundle, &prepare.contexts)
        }
        Command::State(
            StateCommand::Transact(transaction) | StateCommand::TransactMessages(transaction, _),
        ) => match &transaction.lanes {
            LaneWork::Whole(whole) => acks(&whole.command, &whole.contexts),
            LaneWork::Prepare(prepare) => acks(&prepare.command.bundle, &prepare.contexts),
        },
        Command::Controls(ControlCommand::History(HistoryCommand::Describe(_, details))) => {
            details.class.len() + details.stack.len()
        }
        Command::MakeLanesDormant(lanes) => 8 * lanes.len(),
        Command::Trim(trim) => 16 * trim.lanes.len(),
        Command::Seek(Seek {
            to: SeekTo::Offsets(lanes),
            ..
        }) => 16 * lanes.len(),
        Command::SeekV2(_, lanes) => 4 * lanes.count(),
        _ => 0,
    }
}

/// An entry being built.
pub(super) struct Draft {
    pub(super) stamps: Stamps,
    pub(super) commands: Vec<Command>,
    /// One for each command.
    pub(super) callers: Vec<Option<Caller>>,
    /// The payloads of all commands, which refer to them as *blocks*: ranges of these bytes.
    blob: Vec<Bytes>,
    blob_bytes: usize,
    pub(super) bytes: usize,
}

impl Draft {
    fn new(stamps: Stamps) -> Self {
        Self {
            stamps,
            commands: Vec::new(),
            callers: Vec::new(),
            blob: Vec::new(),
            blob_bytes: 0,
            bytes: 0,
        }
    }

    /// The caller gets the reply to the last change.
    fn put_changes(&mut self, changes: Vec<Command>, caller: Option<Caller>) {
        for change in changes {
            self.bytes += COMMAND_BYTES_GUESS;
            self.commands.push(change);
            self.callers.push(None);
        }
        if let Some(last) = self.callers.last_mut() {
            *last = caller;
        }
    }

    /// Puts payload frames into the entry's blob.
    pub(super) fn put_block(&mut self, frames: &Bytes) -> laneway_core::command::Block {
        let at = u32::try_from(self.blob_bytes)
            .expect("an entry is far below 4 GiB: see entry_bytes_max and the body limit");
        let bytes = u32::try_from(frames.len()).expect("a request body is far below 4 GiB");
        self.blob.push(frames.clone());
        self.blob_bytes += frames.len();
        self.bytes += frames.len();
        laneway_core::command::Block { at, bytes }
    }
}
