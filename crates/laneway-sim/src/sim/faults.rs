//! The faults of a run: what happens when, and how it ends.
//!
//! Anything may happen to any node at any time, but that data may be lost or damaged on one node only, the
//! run's victim: what one replica has lost the others must be able to repair.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use laneway_node::ClusterChange;
use laneway_storage::vfs::Crash;
use rand::Rng;
use rand::rngs::StdRng;
use turmoil::Sim;

use super::clock::micros;
use super::load::Shared;
use super::machine::{Machine, Process};
use super::net::{Streams, host_name};
use super::options::Settings;
use super::steps::Steps;
use crate::oracle::history::{Fault, FaultKind, Record};

/// Every kind of fault that a run may have, as it is counted.
pub(super) const KINDS: [&str; 27] = [
    "message drop",
    "message delay",
    "message reorder",
    "partition held",
    "partition",
    "one-way partition",
    "bridge partition",
    "kill of one",
    "power loss of one",
    "power loss of a majority",
    "power loss of all",
    "power loss at a disk operation",
    "power loss at a named step",
    "unsynced writes lost",
    "unsynced names lost",
    "torn write",
    "sync error",
    "disk full",
    "bit flip",
    "wall clock jump",
    "clock drift",
    "slow disk",
    "node removed",
    "leadership transfer",
    "data wiped",
    "answer lost",
    "entry rejected in mid-pipeline",
];

/// A machine whose process ended is started again after this.
const RESTART_AFTER: Duration = Duration::from_millis(500);

/// A node without data, or out of the cluster, votes again within this time, unless something else happens to
/// it.
const AWAY_MAX: Duration = Duration::from_secs(30);

/// A node that refuses its damaged data so often will not take it.
const REFUSALS_MAX: u32 = 5;

/// After its last fault a node is taken for well so much later: it elects, catches up, gets its leads back.
const RECOVERY: Duration = Duration::from_secs(5);

/// What ends a fault.
#[derive(Debug)]
enum Undo {
    /// Messages flow between these again; connections that lost some are given up.
    Repair(Vec<(u16, u16)>),
    /// What was held is delivered.
    Release(Vec<(u16, u16)>),
    Latency,
    Start(u16),
    FreeDisk(u16),
    FastDisk(u16),
    AddNode(u16),
}

/// Makes faults and ends them.
pub(super) struct Nemesis {
    rng: StdRng,
    settings: Settings,
    shared: Rc<Shared>,
    streams: Streams,
    steps: Steps,
    next_at: Duration,
    active: Vec<(Duration, Undo)>,
    /// Until when each node is hampered by a fault.
    hampered: BTreeMap<u16, Duration>,
    /// Since when there may be no quorum of nodes that are well.
    outage: Option<Duration>,
    /// How often the victim refused its damaged data.
    refusals: u32,
    /// Named steps at which power was lost.
    pub(super) cut_at: BTreeSet<&'static str>,
    pub(super) counts: BTreeMap<&'static str, u64>,
}

impl Nemesis {
    pub(super) fn new(
        rng: StdRng,
        settings: Settings,
        shared: Rc<Shared>,
        streams: Streams,
        steps: Steps,
    ) -> Self {
        let mut counts: BTreeMap<&'static str, u64> = KINDS.iter().map(|kind| (*kind, 0)).collect();
        let drifting = settings.drift_ppm.iter().filter(|drift| **drift != 0).count();
        counts.insert("clock drift", u64::try_from(drifting).unwrap_or(u64::MAX));
        Self {
            rng,
            settings,
            shared,
            streams,
            steps,
            next_at: Duration::ZERO,
            active: Vec::new(),
            hampered: BTreeMap::new(),
            outage: None,
            refusals: 0,
            cut_at: BTreeSet::new(),
            counts,
        }
    }

    fn count(&mut self, kind: &'static str, more: u64) {
        *self.counts.entry(kind).or_default() += more;
    }

    fn ms(&mut self, from: u64, to: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(from..=to))
    }

    fn machine(&self, node: u16) -> Rc<Machine> {
        Rc::clone(&self.shared.machines[usize::from(node) - 1])
    }

    /// Writes into the history what is done to these nodes from now on.
    fn note(&mut self, kind: FaultKind, name: &str, nodes: &[u16], now: Duration, until: Duration) {
        for node in nodes {
            let hampered = self.hampered.entry(*node).or_default();
            *hampered = (until + RECOVERY).max(*hampered);
        }
        self.shared.record(Record::Fault(Fault {
            kind,
            name: name.to_owned(),
            nodes: nodes.iter().copied().map(u64::from).collect(),
            from: micros(now),
            until: Some(micros(until)),
            // Times without one have records of their own.
            quorum: true,
        }));
    }

    fn all_nodes(&self) -> Vec<u16> {
        (1..=self.settings.nodes).collect()
    }

    /// Notes each time in which clients are promised nothing.
    fn watch_quorum(&mut self, now: Duration) {
        let is_well = |machine: &&Rc<Machine>| {
            let until = self.hampered.get(&machine.node);
            machine.is_up() && until.is_none_or(|until| *until <= now)
        };
        let well = self.shared.machines.iter().filter(is_well).count();
        let serves = match self.shared.overlap {
            // Any two nodes may be the majority of a partition.
            Some(_) => well + 1 >= self.shared.machines.len(),
            None => well * 2 > self.shared.machines.len(),
        };
        match self.outage {
            None if !serves => self.outage = Some(now),
            Some(since) if serves => {
                self.outage = None;
                self.note_outage(since, Some(now));
            }
            _ => {}
        }
    }

    fn note_outage(&self, since: Duration, until: Option<Duration>) {
        self.shared.record(Record::Fault(Fault {
            kind: FaultKind::Network,
            name: "too few nodes are well".to_owned(),
            nodes: Vec::new(),
            from: micros(since),
            until: until.map(micros),
            quorum: false,
        }));
    }

    /// The run is over.
    pub(super) fn finish(&mut self) {
        let machines = self.shared.machines.iter();
        let rejected = machines
            .map(|machine| machine.pipelines.rejected_in_the_middle())
            .sum();
        self.count("entry rejected in mid-pipeline", rejected);
        if let Some(since) = self.outage.take() {
            self.note_outage(since, None);
        }
    }

    /// Ends what is over, restarts what ended itself, and, if there are to be `faults`, makes the next one.
    pub(super) fn tick(&mut self, sim: &mut Sim<'_>, faults: bool) {
        let now = sim.elapsed();
        self.watch(sim, now);
        self.watch_quorum(now);
        self.end_faults(sim, now);
        if faults && now >= self.next_at {
            if !self.next_at.is_zero() {
                self.fault(sim, now);
            }
            let pause = self.settings.fault_pause_ms;
            self.next_at = now + self.ms(pause / 4, pause * 2);
        }
    }

    /// Ends the faults that last no longer than `by`. A machine that is held down stays so.
    fn end_faults(&mut self, sim: &mut Sim<'_>, by: Duration) {
        for (until, undo) in std::mem::take(&mut self.active) {
            match undo {
                Undo::Start(node) if self.machine(node).is_held_down() => {
                    let until = self.hampered.entry(node).or_default();
                    *until = (sim.elapsed() + RECOVERY).max(*until);
                    self.active.push((Duration::ZERO, undo));
                }
                undo if until <= by => self.undo(sim, undo),
                undo => self.active.push((until, undo)),
            }
        }
    }

    /// Ends every fault.
    pub(super) fn heal(&mut self, sim: &mut Sim<'_>) {
        tracing::info!("all faults end");
        self.end_faults(sim, Duration::MAX);
        for machine in &self.shared.machines.clone() {
            machine.vfs.cancel_faults();
            machine.pipelines.set_rejected_percent(0);
        }
        self.steps.cancel();
        self.shared.answers_lost.set(0);
    }

    /// Machines on which the power went off, and processes that ended.
    fn watch(&mut self, sim: &mut Sim<'_>, now: Duration) {
        for machine in self.shared.machines.clone() {
            let node = machine.node;
            if *machine.process.borrow() == Process::Down {
                continue;
            }
            if machine.vfs.is_off() {
                let step = self.steps.take_off(node);
                self.cut_at.extend(step);
                let kind = match step {
                    Some(_) => "power loss at a named step",
                    None => "power loss at a disk operation",
                };
                self.count(kind, 1);
                let mode = self.power_loss();
                self.take_down(sim, node, mode);
                let until = now + self.ms(100, 3_000);
                self.note(FaultKind::PowerLoss, step.unwrap_or(kind), &[node], now, until);
                self.active.push((until, Undo::Start(node)));
            } else if machine.is_held_down() {
                let mode = if self.rng.random() {
                    Crash::Process
                } else {
                    self.power_loss()
                };
                self.crash(sim, "held down", &[node], mode, now, Duration::ZERO);
            } else if let Some(why) = machine.ended() {
                self.take_down(sim, node, Crash::Process);
                self.give_up_damage(node, &why);
                self.note(
                    FaultKind::Kill,
                    "ended by itself",
                    &[node],
                    now,
                    now + RESTART_AFTER,
                );
                self.active.push((now + RESTART_AFTER, Undo::Start(node)));
            }
        }
    }

    /// A node that is no voter of every group refuses damaged data instead of moving it aside. Whoever runs
    /// it does so then.
    fn give_up_damage(&mut self, node: u16, why: &str) {
        if node != self.settings.victim || !why.contains("is corrupt") {
            return;
        }
        self.refusals += 1;
        if self.refusals >= REFUSALS_MAX {
            tracing::info!(node, "refuses its damaged data: it gets an empty directory");
            self.refusals = 0;
            self.machine(node).vfs.wipe();
        }
    }

    fn power_loss(&mut self) -> Crash {
        if self.rng.random_bool(0.3) {
            Crash::Synced
        } else {
            Crash::Torn {
                seed: self.rng.random(),
            }
        }
    }

    fn take_down(&mut self, sim: &mut Sim<'_>, node: u16, mode: Crash) {
        let machine = self.machine(node);
        tracing::info!(node, ?mode, "goes down");
        // First: what is dropped along with the process must not reach the disk any more.
        machine.vfs.power_off();
        sim.crash(host_name(node));
        machine.went_down();
        self.streams.set_refusing(node, mode == Crash::Process);
        let lost = machine.vfs.crash(mode);
        tracing::info!(node, ?lost, "is down");
        self.count("unsynced writes lost", u64::from(lost.sectors > 0));
        self.count("unsynced names lost", u64::from(lost.names > 0));
        self.count("torn write", lost.torn_files);
    }

    fn undo(&mut self, sim: &mut Sim<'_>, undo: Undo) {
        tracing::info!(?undo, "a fault ends");
        match undo {
            Undo::Repair(pairs) => {
                for (one, other) in pairs {
                    sim.set_link_fail_rate(host_name(one), host_name(other), 0.0);
                    sim.repair(host_name(one), host_name(other));
                    self.streams.cut(one, other);
                }
            }
            Undo::Release(pairs) => {
                for (one, other) in pairs {
                    sim.release(host_name(one), host_name(other));
                }
            }
            Undo::Latency => sim.set_max_message_latency(Duration::from_millis(self.settings.latency_ms_max)),
            Undo::Start(node) => {
                if *self.machine(node).process.borrow() == Process::Down {
                    self.streams.set_refusing(node, false);
                    sim.bounce(host_name(node));
                }
            }
            Undo::FreeDisk(node) => self.machine(node).vfs.set_disk_bytes(None),
            Undo::FastDisk(node) => self.machine(node).disk.set_slow_ms(1),
            Undo::AddNode(node) => self.change(ClusterChange::AddNode(node)),
        }
    }

    fn net_is_busy(&self) -> bool {
        self.active
            .iter()
            .any(|(_, undo)| matches!(undo, Undo::Repair(_) | Undo::Release(_) | Undo::Latency))
    }

    fn fault(&mut self, sim: &mut Sim<'_>, now: Duration) {
        match self.rng.random_range(0..100) {
            0..30 if !self.net_is_busy() => self.net_fault(sim, now),
            0..58 => self.crash_fault(sim, now),
            58..80 => self.disk_fault(sim, now),
            // The times of points are checked against the true time.
            80..88 if self.shared.bucket.is_some() => {}
            80..88 => {
                let node = self.any_node();
                let us = self.rng.random_range(-300_000_000..=300_000_000);
                tracing::info!(node, us, "wall clock jumps");
                self.machine(node).skew.jump(us);
                self.count("wall clock jump", 1);
                self.note(FaultKind::Clock, "wall clock jump", &[node], now, now);
            }
            // The operator changes the members there.
            94.. if self.shared.overlap.is_some() => {}
            // A node that is out of the cluster cannot take part in the checks of the fence.
            94.. if self.shared.bucket.is_some() => {}
            88..94 => {
                let to = self.any_node();
                self.count("leadership transfer", 1);
                self.note(FaultKind::Transfer, "leadership transfer", &[], now, now);
                self.change(ClusterChange::TransferLeader(None, to));
            }
            _ => {
                let pause = self.ms(1_000, 6_000);
                let victim = self.settings.victim;
                if self.shared.missing.get().is_none() {
                    self.count("node removed", 1);
                    // Nobody knows when it votes again.
                    self.note(
                        FaultKind::Membership,
                        "node removed",
                        &[victim],
                        now,
                        now + AWAY_MAX,
                    );
                    self.shared.missing.set(Some(victim));
                    self.change(ClusterChange::RemoveNode(victim));
                    self.active.push((now + pause, Undo::AddNode(victim)));
                } else {
                    self.change(ClusterChange::AddNode(victim));
                }
            }
        }
    }

    fn any_node(&mut self) -> u16 {
        self.rng.random_range(1..=self.settings.nodes)
    }

    /// Asks a node that is up for a change; how it ends is seen later.
    fn change(&mut self, change: ClusterChange) {
        let up: Vec<Rc<Machine>> = self
            .shared
            .machines
            .iter()
            .filter(|machine| machine.is_up())
            .cloned()
            .collect();
        if up.is_empty() {
            return;
        }
        let asked = Rc::clone(&up[self.rng.random_range(0..up.len())]);
        tracing::info!(?change, node = asked.node, "a change is asked for");
        let under_way = Rc::clone(&self.shared.changing);
        asked.ask(Box::new(move |node| {
            Box::pin(async move {
                let _under_way = under_way;
                let changed = node.change_cluster(change).await;
                tracing::info!(?change, ?changed, "a change ended");
            })
        }));
    }

    fn net_fault(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let nodes = self.settings.nodes;
        let lasts = self.ms(300, 6_000);
        let alone = self.any_node();
        let others: Vec<(u16, u16)> = (1..=nodes)
            .filter(|node| *node != alone)
            .map(|node| (alone, node))
            .collect();
        match self.rng.random_range(0..8) {
            0 => {
                for &(one, other) in &others {
                    sim.set_link_fail_rate(host_name(one), host_name(other), 0.02);
                }
                let all = self.all_nodes();
                self.begin("message drop", &all, now, lasts, Undo::Repair(others));
            }
            1 => {
                let latency = self.ms(40, 200);
                sim.set_max_message_latency(latency);
                sim.set_message_latency_curve(0.5);
                let all = self.all_nodes();
                self.begin("message delay", &all, now, lasts, Undo::Latency);
            }
            2 => {
                let latency = self.ms(20, 80);
                sim.set_max_message_latency(latency);
                sim.set_message_latency_curve(2.0);
                let all = self.all_nodes();
                self.begin("message reorder", &all, now, lasts, Undo::Latency);
            }
            3 => {
                for &(one, other) in &others {
                    sim.hold(host_name(one), host_name(other));
                }
                self.begin("partition held", &[alone], now, lasts, Undo::Release(others));
            }
            4 | 5 => {
                for &(one, other) in &others {
                    sim.partition(host_name(one), host_name(other));
                }
                self.begin("partition", &[alone], now, lasts, Undo::Repair(others));
            }
            6 => {
                let deaf = self.rng.random_bool(0.5);
                for &(one, other) in &others {
                    let (from, to) = if deaf { (other, one) } else { (one, other) };
                    sim.partition_oneway(host_name(from), host_name(to));
                }
                self.begin("one-way partition", &[alone], now, lasts, Undo::Repair(others));
            }
            _ => {
                // `alone` is the bridge between two halves that do not hear of each other.
                let rest: Vec<u16> = (1..=nodes).filter(|node| *node != alone).collect();
                let (left, right) = rest.split_at(rest.len() / 2);
                let mut pairs = Vec::new();
                for &one in left {
                    for &other in right {
                        sim.partition(host_name(one), host_name(other));
                        pairs.push((one, other));
                    }
                }
                let all = self.all_nodes();
                self.begin("bridge partition", &all, now, lasts, Undo::Repair(pairs));
            }
        }
    }

    /// A fault of the network or of a disk.
    fn begin(&mut self, kind: &'static str, nodes: &[u16], now: Duration, lasts: Duration, undo: Undo) {
        let until = now + lasts;
        tracing::info!(kind, ?undo, ?until, "a fault begins");
        self.count(kind, 1);
        let sort = match undo {
            Undo::FreeDisk(_) | Undo::FastDisk(_) => FaultKind::Disk,
            _ => FaultKind::Network,
        };
        self.note(sort, kind, nodes, now, until);
        self.active.push((until, undo));
    }

    fn crash_fault(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let node = self.any_node();
        let down = self.ms(50, 4_000);
        let mode = self.power_loss();
        match self.rng.random_range(0..10) {
            0..3 => self.crash(sim, "kill of one", &[node], Crash::Process, now, down),
            3..5 => self.crash(sim, "power loss of one", &[node], mode, now, down),
            5 => {
                let majority: Vec<u16> = (0..self.settings.nodes / 2 + 1)
                    .map(|turn| (node - 1 + turn) % self.settings.nodes + 1)
                    .collect();
                self.crash(sim, "power loss of a majority", &majority, mode, now, down);
            }
            6 => {
                let all = self.all_nodes();
                self.crash(sim, "power loss of all", &all, mode, now, down);
            }
            7 => {
                // Counted when it happens.
                let step = self.rng.random_range(0..400);
                let vfs = &self.machine(node).vfs;
                vfs.power_off_at(vfs.operations() + step);
            }
            _ => {
                let met = self.steps.met();
                if !met.is_empty() {
                    let step = met[self.rng.random_range(0..met.len())];
                    let times = self.rng.random_range(0..3);
                    self.steps.cut(node, step, times);
                }
            }
        }
    }

    fn crash(
        &mut self,
        sim: &mut Sim<'_>,
        kind: &'static str,
        nodes: &[u16],
        mode: Crash,
        now: Duration,
        down: Duration,
    ) {
        let runs = |node: &u16| *self.machine(*node).process.borrow() != Process::Down;
        let nodes: Vec<u16> = nodes.iter().copied().filter(runs).collect();
        for &node in &nodes {
            self.take_down(sim, node, mode);
            self.active.push((now + down, Undo::Start(node)));
        }
        if !nodes.is_empty() {
            let sort = match mode {
                Crash::Process => FaultKind::Kill,
                Crash::Synced | Crash::Torn { .. } => FaultKind::PowerLoss,
            };
            self.count(kind, 1);
            self.note(sort, kind, &nodes, now, now + down);
        }
    }

    fn disk_fault(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let node = self.any_node();
        let machine = self.machine(node);
        let lasts = self.ms(500, 6_000);
        match self.rng.random_range(0..10) {
            0..2 => {
                let next = machine.vfs.syncs() + self.rng.random_range(0..20);
                machine.vfs.fail_sync_at(next);
                self.count("sync error", 1);
                self.note(FaultKind::Disk, "sync error", &[node], now, now);
            }
            2..5 => {
                let room = self.rng.random_range(0..400_000);
                machine.vfs.set_disk_bytes(Some(machine.vfs.used_bytes() + room));
                self.begin("disk full", &[node], now, lasts, Undo::FreeDisk(node));
            }
            5..8 => {
                let slow_ms = self.rng.random_range(10..250);
                machine.disk.set_slow_ms(slow_ms);
                self.begin("slow disk", &[node], now, lasts, Undo::FastDisk(node));
            }
            // While a restored or recovered cluster adds its nodes, one of them may hold the only copy.
            _ if self.shared.data_loss.at.get().is_some() => {}
            8 => self.flip_bit(sim, now),
            _ => self.wipe(sim, now),
        }
    }

    /// The victim starts empty.
    fn wipe(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let victim = self.settings.victim;
        let down = self.ms(100, 3_000);
        if *self.machine(victim).process.borrow() != Process::Down {
            self.take_down(sim, victim, Crash::Synced);
            self.machine(victim).vfs.wipe();
            self.count("data wiped", 1);
            self.note(FaultKind::Wipe, "data wiped", &[victim], now, now + AWAY_MAX);
            self.active.push((now + down, Undo::Start(victim)));
        }
    }

    /// Damages a file of the victim while it is down. The newest log segment is spared: damage at its end
    /// cannot be told from a write that was torn.
    fn flip_bit(&mut self, sim: &mut Sim<'_>, now: Duration) {
        let victim = self.settings.victim;
        let down = self.ms(100, 1_000);
        let machine = self.machine(victim);
        if *machine.process.borrow() == Process::Down {
            return;
        }
        self.take_down(sim, victim, Crash::Process);
        self.active.push((now + down, Undo::Start(victim)));
        self.note(FaultKind::Damage, "bit flip", &[victim], now, now + AWAY_MAX);
        let mut files = machine.vfs.files();
        let is_segment = |path: &std::path::Path| path.extension().is_some_and(|ending| ending == "wal");
        let newest = files.iter().rposition(|(path, _)| is_segment(path));
        if let Some(newest) = newest {
            files.remove(newest);
        }
        files.retain(|(path, bytes)| {
            let text = path.to_string_lossy();
            *bytes > 0
                && (is_segment(path)
                    || text.starts_with("/data/partitions/")
                    || text.starts_with("/data/catalog/"))
        });
        if files.is_empty() {
            return;
        }
        let (path, bytes) = files[self.rng.random_range(0..files.len())].clone();
        let at = self.rng.random_range(0..bytes);
        let Some(byte) = machine.vfs.peek(&path, at) else {
            return;
        };
        let bit = self.rng.random_range(0..8);
        machine.vfs.corrupt(&path, at, &[byte ^ (1 << bit)]);
        tracing::info!(victim, path = %path.display(), at, bit, "a bit flips");
        self.count("bit flip", 1);
    }
}
