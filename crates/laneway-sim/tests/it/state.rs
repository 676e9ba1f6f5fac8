//! Random transactions of the state store against the engine and the model, with restores from checkpoints
//! and a split.

mod key_packs;

use std::collections::{BTreeMap, BTreeSet};

use laneway_core::command::{Block, Bundle, Command, FinishBundle, PrepareBundle, RequestKey, WithNacks};
use laneway_core::ids::{BundleId, LaneId, Offset, PartitionId, Slot};
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_core::reply::{Reply, StoreChange};
use laneway_core::rows::{Row, RowKey};
use laneway_core::slots::Split;
use laneway_core::state::{
    Action, Decimal, Key, Kind, LaneWork, NewValue, Operation, StateCommand, StatePart, StateReply,
    Transaction, value_lane,
};
use laneway_core::time::Stamps;
use laneway_rig::cases;
use laneway_sim::model::{Model, ModelLimits};
use rand::prelude::*;

/// `STATE_MODEL_SEEDS` asks for a longer search.
#[test]
fn state_store_matches_the_model() {
    let seeds =
        std::env::var("STATE_MODEL_SEEDS").map_or_else(|_| cases(6, 30), |text| text.parse().unwrap());
    let mut seen = BTreeSet::new();
    for seed in 0..seeds {
        let mut world = World::new(seed);
        for round in 0..20 {
            for _ in 0..20 {
                world.step();
            }
            if round == 12 {
                world.split();
            }
            world.restore();
        }
        seen.append(&mut world.seen);
    }
    let wanted = "Applied Repeated Exists Absent Version Limit Type Held WrongPartition Committed Aborted Pinned Unpinned \
        PackStored PackRefused PackMerged KeyUnpacked";
    for kind in wanted.split(' ') {
        assert!(seen.contains(kind), "no command led to {kind}: {seen:?}");
    }
}

const SPLIT: Split = Split {
    initial: 1,
    child: PartitionId(1),
};

struct World {
    seed: u64,
    rng: StdRng,
    partition: PartitionId,
    machine: PartitionMachine,
    model: Model,
    checkpoint: Vec<(RowKey, Option<Row>)>,
    /// The entries since the checkpoint began.
    log: Vec<(Stamps, Command)>,
    keys: Vec<Key>,
    prepared: Vec<BundleId>,
    /// What a payload store would hold: for each value, whether it is pinned.
    values: BTreeMap<(LaneId, Offset), bool>,
    heads: BTreeMap<LaneId, Offset>,
    /// Each key's highest version so far, and whether that was live after the last entry.
    versions: BTreeMap<Key, (u64, bool)>,
    packs: key_packs::Packs,
    seen: BTreeSet<String>,
}

/// Expired records stay for a while, because an entry removes only one.
fn new_machine(partition: PartitionId) -> PartitionMachine {
    PartitionMachine::new(
        partition,
        Limits {
            expire_max: 1,
            ..Limits::default()
        },
    )
}

impl World {
    fn new(seed: u64) -> Self {
        // Values are pinned only where keys share a slot. The split moves the odd slots.
        let in_two_slots = |kind, prefix: &'static str| {
            let keys = (0..).map(move |number: u32| Key::new(kind, "scope", &format!("{prefix}{number}")));
            keys.filter(|key| key.slot().0 < 2).take(6)
        };
        let permits = (0..6).map(|at| Key::permit(&format!("{seed}-{}", at / 3), Some(at % 3)));
        let limits = ModelLimits {
            lanes_max: 0,
            kept_answers_max: usize::MAX,
            kept_answer_ms: Limits::default().kept_answer_ms,
            expire_max: 1,
            prepared_bytes_max: u64::MAX,
        };
        Self {
            seed,
            rng: StdRng::seed_from_u64(seed),
            partition: PartitionId(0),
            machine: new_machine(PartitionId(0)),
            model: Model::new(PartitionId(0), limits),
            checkpoint: Vec::new(),
            log: Vec::new(),
            keys: in_two_slots(Kind::Kv, "")
                .chain(in_two_slots(Kind::Kv, "celery-task-meta-"))
                .chain(in_two_slots(Kind::Timer, ""))
                .chain(permits)
                .collect(),
            prepared: Vec::new(),
            values: BTreeMap::new(),
            heads: BTreeMap::new(),
            versions: BTreeMap::new(),
            packs: key_packs::Packs::default(),
            seen: BTreeSet::new(),
        }
    }

    fn step(&mut self) {
        if !self.prepared.is_empty() && self.rng.random_ratio(1, 4) {
            return self.finish();
        }
        if self.rng.random_ratio(1, 3) {
            self.pack_keys();
        }
        if self.rng.random_ratio(1, 20) {
            // The slot may be unused or another partition's, and the head may lie beyond its last value.
            let head = (
                Slot(self.rng.random_range(0..3)),
                Offset(self.rng.random_range(0..60)),
            );
            return self.apply(Command::State(StateCommand::PinValues(vec![head])));
        }
        let mut state = StatePart::default();
        for _ in 0..self.rng.random_range(1..=3) {
            let mut operation = self.operation();
            // The routes refuse a call that writes a key twice.
            if state
                .operations
                .iter()
                .any(|it| it.key == operation.key && !it.action.is_read())
            {
                operation.action = Action::Get;
            }
            state.operations.push(operation);
        }
        let (id, bundle, contexts) = (BundleId(self.rng.random()), Bundle::default(), Vec::new());
        // The routes never prepare a renewal.
        let is_renewal = |it: &Operation| matches!(it.action, Action::Renew { .. });
        let lanes = if self.rng.random_ratio(1, 3) && !state.operations.iter().any(is_renewal) {
            self.prepared.push(id);
            let command = PrepareBundle {
                id,
                decider: self.partition,
                bundle,
                payload: Default::default(),
                keys: Vec::new(),
            };
            LaneWork::Prepare(WithNacks { command, contexts })
        } else {
            if self.rng.random_ratio(1, 4) {
                state.operations = vec![self.lock_operation()];
            }
            // Few request keys, so that some are repeated.
            state.request =
                Some(RequestKey::of_gateway((0, self.rng.random_range(0..500))).with_answer_kept());
            state.is_resend = self.rng.random();
            LaneWork::Whole(WithNacks {
                command: bundle,
                contexts,
            })
        };
        self.unpack_keys(&state);
        let transaction = Transaction {
            lanes,
            state,
            frames: self.block(),
        };
        self.apply(Command::State(StateCommand::Transact(transaction.into())));
    }

    fn finish(&mut self) {
        let id = self
            .prepared
            .swap_remove(self.rng.random_range(0..self.prepared.len()));
        let (commit, block) = (
            self.rng.random_ratio(2, 3),
            Block {
                bytes: 0,
                ..self.block()
            },
        );
        self.apply(Command::FinishBundle(FinishBundle {
            id,
            commit,
            others: Vec::new(),
            block,
        }));
    }

    fn block(&mut self) -> Block {
        Block {
            at: self.rng.random_range(0..1000),
            bytes: self.rng.random_range(0..1000),
        }
    }

    fn number(&mut self) -> Decimal {
        Decimal::parse(&format!("{}e-1", self.rng.random_range(-30..30))).expect("it is a number")
    }

    fn owner(&mut self) -> Option<String> {
        [None, Some("a"), Some("b"), Some("c")][self.rng.random_range(0..4)].map(Into::into)
    }

    fn operation(&mut self) -> Operation {
        let key = self.keys[self.rng.random_range(0..self.keys.len())].clone();
        let last = self.versions.get(&key).map_or(0, |(version, _)| *version);
        let version = [0, last, last, last + 1][self.rng.random_range(0..4)];
        let expect = self.rng.random_ratio(1, 3).then_some(version);
        let (seconds, delay_ms) = (self.rng.random_range(1..8), self.rng.random_range(0..3000));
        let ttl_seconds = self.rng.random::<bool>().then_some(seconds);
        let action = match (key.kind(), self.rng.random_range(0..10)) {
            (_, 0) => Action::Get,
            (_, 1) => Action::Check { expect: version },
            (_, 2) => Action::Delete { expect },
            (Kind::Timer, 3 | 4) => Action::Postpone {
                version,
                delay_ms,
                error: delay_ms.to_string(),
            },
            (Kind::Timer, _) => Action::Schedule {
                frame: self.block(),
                delay_ms,
            },
            (_, 3..9) if key.is_permit() => Action::Renew {
                owner: self.owner(),
                ttl_seconds: seconds,
                token: version,
            },
            (_, 3..6) => {
                let [min, max] =
                    [(); 2].map(|()| Some(self.number()).filter(|_| self.rng.random_ratio(1, 3)));
                Action::Incr {
                    delta: self.number(),
                    min,
                    max,
                    ttl_seconds,
                }
            }
            (_, kind) => {
                let value = if kind == 6 {
                    NewValue::Number(self.number())
                } else {
                    NewValue::Frame(self.block())
                };
                Action::Put {
                    value,
                    ttl_seconds,
                    expect,
                }
            }
        };
        Operation {
            key,
            action,
            required: self.rng.random_ratio(1, 4),
        }
    }

    fn lock_operation(&mut self) -> Operation {
        let key = Key::permit(&format!("{}-{}", self.seed, self.rng.random_range(0..2)), None);
        let action = match self.rng.random_range(0..4) {
            0 => Action::Holders,
            limit if self.rng.random() => Action::AcquireCounted {
                owner: self.owner(),
                ttl_seconds: self.rng.random_range(1..8),
                limit,
            },
            limit => Action::Acquire {
                owner: self.owner(),
                ttl_seconds: self.rng.random_range(1..8),
                limit,
            },
        };
        Operation {
            key,
            action,
            required: false,
        }
    }

    /// Applies one entry to both, and compares them.
    fn apply(&mut self, command: Command) {
        // The clocks run apart, and often stand still or land exactly on a deadline.
        let mut stamps = self.machine.stamps();
        for clock in [&mut stamps.lease.0, &mut stamps.wall.0] {
            *clock += [0, 0, 1000, 500_000, 500_000][self.rng.random_range(0..5)];
        }
        let context = format!("seed {}, {stamps:?}, {command:?}", self.seed);
        self.log.push((stamps, command.clone()));
        self.machine.begin_entry(stamps);
        self.model.begin_entry(stamps);
        let (mut actual, expected) = (self.machine.apply(command.clone()), self.model.apply(command));
        assert_eq!(actual.reply, expected.reply, "{context}");
        // A refused command does not report the values that expired before it.
        actual.changes.extend(self.machine.apply(Command::Tick).changes);
        let stored = actual
            .changes
            .iter()
            .filter(|change| matches!(change, StoreChange::Stored { .. }));
        assert_eq!(stored.cloned().collect::<Vec<_>>(), expected.changes, "{context}");
        match &actual.reply {
            Reply::State(StateReply::Evaluated { results, .. }) => {
                results.iter().for_each(|it| self.note(it.verdict))
            }
            Reply::State(StateReply::Rejected(why)) => self.note(why),
            Reply::Refused(why) => self.note(why),
            Reply::BundleFinished(end) => self.note(end),
            _ => {}
        }
        actual.changes.into_iter().for_each(|change| self.store(change));
        self.compare(&context);
    }

    fn note(&mut self, case: impl std::fmt::Debug) {
        self.seen
            .extend(format!("{case:?}").split(['(', ' ']).next().map(Into::into));
    }

    fn store(&mut self, change: StoreChange) {
        self.note(&change);
        match change {
            StoreChange::Stored {
                lane, offset_first, ..
            } => {
                self.values.insert((lane, offset_first), false);
                self.packs.note_stored(lane.slot(), offset_first);
            }
            StoreChange::HeadMoved { lane, head } => drop(self.heads.insert(lane, head)),
            StoreChange::Pinned { lane, offset } | StoreChange::Unpinned { lane, offset } => {
                let was = self
                    .values
                    .insert((lane, offset), matches!(change, StoreChange::Pinned { .. }));
                assert!(was.is_some(), "seed {}: {change:?} names no value", self.seed);
            }
            StoreChange::LaneDropped { lane } => self.values.retain(|(other, _), _| *other != lane),
            StoreChange::DedupRow { .. } | StoreChange::LanesDropped(_) => unreachable!("nothing is pushed"),
        }
        self.values
            .retain(|(lane, offset), is_pinned| *is_pinned || self.heads.get(lane) <= Some(offset));
    }

    fn compare(&mut self, context: &str) {
        let (now, all) = (self.machine.stamps(), self.all_records());
        let records = || all.iter();
        let live: Vec<_> = records().filter(|record| !record.id.is_expired(now)).collect();
        assert_eq!(live, self.model.live_records().collect::<Vec<_>>(), "{context}");
        for key in &self.keys {
            let (last, was_live) = self.versions.entry(key.clone()).or_default();
            let version = live
                .iter()
                .find(|record| record.key == *key)
                .map(|record| record.id.version);
            assert!(
                version.is_none_or(|version| version > *last || (version == *last && *was_live)),
                "{key:?}: {context}"
            );
            (*last, *was_live) = (version.unwrap_or(*last), version.is_some());
        }
        let used: BTreeSet<_> = records()
            .filter_map(|it| Some((value_lane(it.id.slot), key_packs::frame_of(it)?)))
            .collect();
        assert!(
            used.iter().all(|place| self.values.contains_key(place)),
            "a value is lost: {context}"
        );
        let pinned: BTreeSet<_> = self
            .values
            .iter()
            .filter(|(_, pin)| **pin)
            .map(|(place, _)| *place)
            .collect();
        assert!(pinned.is_subset(&used), "a dead value is pinned: {context}");
        assert_eq!(pinned, self.machine.pins().collect(), "{context}");
        let is_owned = |lane: &LaneId| self.machine.heads().any(|(other, _)| other == *lane);
        assert!(
            self.values.keys().all(|(lane, _)| is_owned(lane)),
            "a lane is left: {context}"
        );
    }

    /// Takes a checkpoint while entries are applied, and goes on with a machine that has recovered from it.
    fn restore(&mut self) {
        let full = self.checkpoint.is_empty() || self.rng.random_ratio(1, 4);
        self.checkpoint.retain(|_| !full);
        self.log.clear();
        self.machine.begin_checkpoint(full);
        loop {
            let step = self.machine.checkpoint_step(5);
            self.checkpoint.extend(step.rows);
            if step.done {
                break;
            }
            self.step();
        }
        let mut restored = self.load();
        for (stamps, command) in self.log.drain(..) {
            restored.begin_entry(stamps);
            restored.apply(command);
            restored.apply(Command::Tick);
        }
        assert_eq!(restored.digest(), self.machine.digest(), "seed {}", self.seed);
        self.machine = restored;
    }

    fn load(&self) -> PartitionMachine {
        let mut machine = new_machine(self.partition);
        for (key, row) in self.checkpoint.iter().cloned() {
            machine.load_row(key, row);
        }
        machine.finish_load().expect("a checkpoint loads");
        machine
    }

    /// Goes on as the parent or as the child.
    fn split(&mut self) {
        while !self.prepared.is_empty() {
            self.finish();
        }
        if self.rng.random() {
            return self.apply(Command::Split(SPLIT));
        }
        self.checkpoint = self
            .machine
            .child_rows(SPLIT)
            .map(|(key, row)| (key, Some(row)))
            .collect();
        (self.partition, self.model) = (SPLIT.child, self.model.child(SPLIT));
        self.machine = self.load();
        self.values
            .retain(|(lane, _), _| SPLIT.table().owner(lane.slot()) == SPLIT.child);
    }
}
