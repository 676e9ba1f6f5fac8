//! The state of a running partition, and how requests become entries.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use laneway_core::command::{Ack, AckItem, Bundle, Command, Entry, NackContext, Seek, SeekTo};
use laneway_core::ids::PartitionId;
use laneway_core::journal::Position;
use laneway_core::partition::{LaneScan, PartitionMachine};
use laneway_core::time::Stamps;
use laneway_raft::{CheckpointName, Group};
use laneway_storage::codec::{self, Origin};
use laneway_storage::payload::PayloadStore;
use laneway_storage::wal::Wal;
use ractor::ActorRef;
use tokio::time::Instant;

use super::gather::Gathering;
use super::leadership::leader_changed;
use super::overlay::Overlay;
use super::plan::Plan;
use super::ready::Readiness;
use super::timers::Timers;
use super::{Ask, Caller, Opened, PartitionHandle, PartitionMsg, Stores};
use crate::admission::overloaded;
use crate::clock::{Clock, TimeKeeper};
use crate::error::RequestError;
use crate::journal::JournalWriter;
use crate::metrics::NodeCounters;
use crate::options::NodeLimits;
use crate::position::At;

/// Position of an entry in a partition's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogPosition {
    pub index: u64,
    pub term: u64,
    pub leader: u64,
}

impl LogPosition {
    /// As answers tell it.
    pub(crate) fn in_partition(self, partition: PartitionId) -> Position {
        Position {
            partition,
            term: self.term,
            index: self.index,
        }
    }
}

/// A partition's actor state: the machine, and all that only its leader needs.
pub struct Running {
    pub(super) myself: ActorRef<PartitionMsg>,
    pub id: PartitionId,
    pub(super) raft_id: u64,
    pub(super) handle: Arc<PartitionHandle>,
    pub machine: PartitionMachine,
    pub(super) stores: Arc<Stores>,
    pub(super) wal: Wal,
    pub(super) context: crate::replica::ReplicaContext,
    pub(super) group: Option<Group>,
    pub(super) ready: Readiness,
    pub(super) counters: Arc<NodeCounters>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) limits: Arc<NodeLimits>,
    /// Last applied entry; `None` before the group was founded.
    pub applied: Option<LogPosition>,
    pub(super) membership: Bytes,
    pub(super) checkpoint: Option<CheckpointName>,
    pub(super) rows_wanted: Option<tokio::sync::mpsc::UnboundedSender<super::CheckpointPart>>,
    /// Term in which this node leads, whether or not it serves yet.
    pub(super) leading: Option<u64>,
    /// The same, once that term's first entry is applied.
    pub(super) office: Option<u64>,
    pub(super) keeper: TimeKeeper,
    /// Last entry that was in the log when this process started.
    pub(super) replay_end: Option<u64>,
    pub(super) overlay: Overlay,
    /// Requests to be planned; the leader's own have no caller.
    pub(super) queue: VecDeque<(Ask, Option<Caller>)>,
    /// Those of them that are the leader's own.
    own_queued: usize,
    pub(super) flush_cast: bool,
    pub(super) gathering: Gathering,
    /// The last entry had no room for all queued requests.
    backlogged: bool,
    /// The entry in flight.
    pub(super) filed: Option<Filed>,
    pub(super) next_proposal: u64,
    pub(super) timers: Timers,
    /// Where the next look for what is too old begins.
    pub(super) retention_scan: LaneScan,
    /// Only when somebody looks for faults.
    pub(super) journal: Option<JournalWriter>,
}

impl std::fmt::Debug for Running {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Running")
            .field("id", &self.id)
            .finish_non_exhaustive()
    }
}

/// A proposed entry and who waits for it.
pub(super) struct Filed {
    pub(super) proposal: u64,
    pub(super) callers: Vec<Option<Caller>>,
    pub(super) at: Instant,
}

impl Running {
    pub(super) fn new(myself: ActorRef<PartitionMsg>, opened: Opened) -> Self {
        let Opened {
            handle,
            context,
            machine,
            stores,
            applied,
            membership,
            checkpoint,
            found: _,
            journal,
        } = opened;
        // Numbers of an earlier process may still stand in the log; no clock tells where.
        let next_proposal = rand::random::<u64>() >> 1;
        let replay_end = context.wal.last(handle.id).map(|(index, ..)| index);
        Self {
            myself,
            id: handle.id,
            raft_id: context.raft_id,
            handle,
            machine,
            stores,
            context: context.clone(),
            wal: context.wal,
            group: None,
            ready: Readiness::new(context.ready),
            counters: context.counters,
            clock: context.clock,
            limits: context.limits,
            applied,
            membership,
            checkpoint,
            rows_wanted: None,
            leading: None,
            office: None,
            keeper: TimeKeeper::default(),
            replay_end,
            overlay: Overlay::default(),
            queue: VecDeque::new(),
            own_queued: 0,
            flush_cast: false,
            gathering: Gathering::default(),
            backlogged: false,
            filed: None,
            next_proposal,
            timers: Timers::default(),
            retention_scan: LaneScan::new(None),
            journal,
        }
    }

    /// Where the log is applied up to.
    pub fn position(&self) -> Position {
        self.applied.unwrap_or_default().in_partition(self.id)
    }

    /// What the stamps of an entry made now would be; before it has led, those of the last entry.
    pub fn now(&self) -> Stamps {
        self.keeper
            .peek(&*self.clock)
            .unwrap_or_else(|| self.machine.stamps())
    }

    /// Queues a request. The first one casts a flush; what is queued by then joins one entry.
    pub(super) fn ask(&mut self, ask: Ask, caller: Caller) {
        // Nothing would take it out of the queue until leadership changes again.
        if self.handle.leadership.borrow().is_elsewhere() {
            drop(caller.answer(Err(leader_changed())));
            return;
        }
        if ask.adds_messages() && self.is_overloaded() {
            drop(caller.answer(Err(overloaded("writes"))));
            return;
        }
        self.queue.push_back((ask, Some(caller)));
        self.want_flush();
    }

    /// Whether a request queued now might time out before its turn. Consumers are still served, because they relieve the partition.
    fn is_overloaded(&self) -> bool {
        let wait_max = Duration::from_millis(self.limits.leader_wait_ms) / 3;
        let oldest = || self.queue.iter().find_map(|(_, caller)| caller.as_ref());
        self.backlogged && oldest().is_some_and(|caller| caller.waited() > wait_max)
    }

    pub(super) fn want_flush(&mut self) {
        if !self.flush_cast && !self.queue.is_empty() && self.may_propose() {
            self.flush_cast = self.myself.cast(PartitionMsg::Flush).is_ok();
        }
    }

    /// One entry at a time: Raft may refuse an entry (its lease is over for a moment) and take the next one in the same term,
    /// and a plan that rests on an entry which never comes to be could call a message a duplicate of one that was never stored.
    fn may_propose(&self) -> bool {
        self.office.is_some() && self.group.is_some() && self.filed.is_none() && !self.handle.is_paused()
    }

    /// Forms and proposes an entry from the queue, unless one is in flight.
    pub(super) fn flush(&mut self) {
        self.flush_cast = false;
        while self.may_propose() && !self.queue.is_empty() {
            let Some(stamps) = self.keeper.next(&*self.clock) else {
                return;
            };
            let mut draft = Draft::new(stamps, self.next_proposal);
            // Growing the blob would copy its payloads again.
            let queued_bytes = self.handle.admission.bytes_in_flight();
            draft
                .blob
                .reserve(queued_bytes.min(self.limits.entry_bytes_max as usize));
            while draft.bytes < self.limits.entry_bytes_max as usize {
                // A split is alone in its entry, so that replicas can write the child just before they apply it.
                let is_split = self.queue.front().is_some_and(|(ask, _)| ask.is_split());
                if is_split && !draft.commands.is_empty() {
                    break;
                }
                let Some((ask, caller)) = self.queue.pop_front() else {
                    break;
                };
                self.own_queued -= usize::from(caller.is_none());
                self.draft(ask, caller, &mut draft);
                // It moves the start of new lanes, so the offsets of later pushes cannot be predicted.
                if is_split || matches!(draft.commands.last(), Some(Command::ReclaimLanes(_))) {
                    break;
                }
            }
            self.propose(draft);
        }
        self.gathering = Gathering::default();
        self.backlogged = self.filed.is_some() && !self.queue.is_empty();
    }

    fn draft(&mut self, ask: Ask, caller: Option<Caller>, draft: &mut Draft) {
        if caller.as_ref().is_some_and(|caller| !caller.take_up()) {
            return;
        }
        let ask = match ask {
            Ask::Changes(changes) => return draft.put_changes(changes, caller),
            ask => ask,
        };
        match self.plan(ask, draft) {
            Plan::Propose(command) => {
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

    /// Queues a command of the leader's own; nobody waits for it.
    pub(super) fn propose_own(&mut self, command: Command) {
        self.queue.push_back((Ask::Command(command, Bytes::new()), None));
        self.own_queued += 1;
        self.want_flush();
    }

    /// What the leader asked for by itself is not taken up yet: to ask again would only pile it up.
    pub(super) fn has_own_queued(&self) -> bool {
        self.own_queued > 0
    }

    fn propose(&mut self, draft: Draft) {
        let (Some(term), Some(group)) = (self.office, &self.group) else {
            return;
        };
        if draft.commands.is_empty() {
            return;
        }
        self.next_proposal += 1;
        let entry = Entry {
            stamps: draft.stamps,
            commands: draft.commands,
            blob: draft.blob.freeze(),
        };
        let origin = Origin {
            node: self.raft_id,
            proposal: draft.proposal,
        };
        let body = codec::encode_entry(origin, &entry);
        group.propose(term, draft.proposal, body);
        let filed = Filed {
            proposal: draft.proposal,
            callers: draft.callers,
            at: Instant::now(),
        };
        self.filed = Some(filed);
    }

    /// Answers everyone whose proposal may or may not come to be, and forgets the plans.
    pub(super) fn fail_filed(&mut self, error: &RequestError) {
        if let Some(filed) = self.filed.take() {
            for caller in filed.callers.into_iter().flatten() {
                drop(caller.answer(Err(error.clone())));
            }
        }
        self.overlay.clear();
    }

    /// Sends those on their way whose requests only a leader can take up.
    pub(super) fn refuse_queued(&mut self) {
        self.own_queued = 0;
        for (_, caller) in std::mem::take(&mut self.queue) {
            if let Some(caller) = caller {
                drop(caller.answer(Err(leader_changed())));
            }
        }
    }

    pub(super) fn set_serving(&self, serving: bool) {
        self.handle.serving.store(serving, Ordering::Release);
    }

    /// Free room in the log: nothing is proposed or waiting.
    pub(super) fn idle(&self) -> bool {
        self.filed.is_none() && self.queue.is_empty()
    }

    pub(super) fn commit_took(&self, since: Instant) {
        self.counters.commit_seconds.observe(since.elapsed());
    }

    /// Where the messages are.
    pub fn payloads(&self) -> &PayloadStore {
        &self.stores.payloads
    }
}

/// What a command counts for in an entry's size, beside its payload.
const COMMAND_BYTES_GUESS: usize = 160;

/// What the lists of a command take in an entry, beside its payload.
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
        Command::Trim(trim) => 16 * trim.lanes.len(),
        Command::Seek(Seek {
            to: SeekTo::Offsets(lanes),
            ..
        }) => 16 * lanes.len(),
        _ => 0,
    }
}

/// An entry being formed.
pub(super) struct Draft {
    pub(super) stamps: Stamps,
    pub(super) proposal: u64,
    pub(super) commands: Vec<Command>,
    pub(super) callers: Vec<Option<Caller>>,
    pub(super) blob: BytesMut,
    pub(super) bytes: usize,
}

impl Draft {
    fn new(stamps: Stamps, proposal: u64) -> Self {
        Self {
            stamps,
            proposal,
            commands: Vec::new(),
            callers: Vec::new(),
            blob: BytesMut::new(),
            bytes: 0,
        }
    }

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
    pub(super) fn put_block(&mut self, frames: &[u8]) -> laneway_core::command::Block {
        let at = u32::try_from(self.blob.len())
            .expect("an entry is far below 4 GiB: see entry_bytes_max and the body limit");
        let bytes = u32::try_from(frames.len()).expect("a request body is far below 4 GiB");
        self.blob.extend_from_slice(frames);
        self.bytes += frames.len();
        laneway_core::command::Block { at, bytes }
    }
}
