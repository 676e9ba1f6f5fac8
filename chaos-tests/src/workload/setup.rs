//! All clients of a run: prepared, let loose, stopped, drained.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Error};
use laneway_sim::workload::{self, QueuePlan, Role};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::client::{Address, Client, HttpBroker, Phase, Shared};
use super::leftovers::note_leftovers;
use crate::recorder::Recorder;
use crate::stats::say;

/// Longest wait for the clients to finish what they are doing when the load ends.
const CLIENTS_END_MAX: Duration = Duration::from_secs(90);

/// The clients of a run.
#[derive(Debug)]
pub(crate) struct Fleet {
    pub(crate) shared: Arc<Shared>,
    phase: watch::Sender<Phase>,
    clients: JoinSet<()>,
    numbers: std::ops::RangeFrom<u32>,
    /// What the clients work on.
    load: &'static [QueuePlan],
    /// Besides these.
    extra: &'static [QueuePlan],
}

impl Fleet {
    /// Begins a history in `dir`; the nodes need not answer yet.
    pub(crate) fn new(
        dir: &Path,
        nodes: Vec<Address>,
        seed: u64,
        deadline: Duration,
        load: &'static [QueuePlan],
        extra: &'static [QueuePlan],
    ) -> anyhow::Result<Self> {
        let recorder = Recorder::create(&dir.join("history.jsonl"))?;
        recorder.note(format!("seed {seed}"));
        let (phase, receiver) = watch::channel(Phase::Up);
        let shared = Arc::new(Shared {
            recorder,
            nodes,
            phase: receiver,
            seed,
            deadline,
        });
        Ok(Self {
            shared,
            phase,
            clients: JoinSet::new(),
            numbers: 0..,
            load,
            extra,
        })
    }

    /// A client with a number of its own.
    pub(crate) fn client(&mut self) -> Client {
        self.client_using(|_| true)
    }

    /// A client that sends only to this node.
    pub(crate) fn client_at(&mut self, node: u16) -> Client {
        self.client_using(|other| other == node)
    }

    /// A client that sends to any other node.
    pub(crate) fn client_avoiding(&mut self, node: u16) -> Client {
        self.client_using(|other| other != node)
    }

    fn client_using(&mut self, uses: impl Fn(u16) -> bool) -> Client {
        let number = self.numbers.next().expect("client numbers do not run out");
        Client::new(self.shared.seed, number, |rng| {
            HttpBroker::new(Arc::clone(&self.shared), rng, uses)
        })
    }

    /// Tells the clients whether the broker should answer.
    pub(crate) fn set(&self, phase: Phase) {
        self.phase.send_replace(phase);
    }

    fn plans(&self) -> impl Iterator<Item = &'static QueuePlan> + use<> {
        self.load.iter().chain(self.extra)
    }

    /// Makes queues and groups; no fault may be going on.
    pub(crate) async fn prepare(&mut self) -> anyhow::Result<()> {
        let mut client = self.client();
        for plan in self.plans() {
            workload::prepare(&mut client, plan).await.map_err(Error::msg)?;
        }
        Ok(())
    }

    pub(crate) fn start_load(&mut self) {
        self.start(false);
    }

    pub(crate) fn start_late_groups(&mut self) {
        self.start(true);
    }

    fn start(&mut self, late: bool) {
        for plan in self.plans() {
            for role in Role::all(plan, late) {
                let client = self.client();
                self.clients.spawn(role.run(client, plan));
            }
        }
    }

    /// Ends the load.
    pub(crate) async fn end_load(&mut self) -> anyhow::Result<()> {
        self.set(Phase::Ending);
        tokio::time::timeout(CLIENTS_END_MAX, async {
            while self.clients.join_next().await.is_some() {}
        })
        .await
        .context("clients did not end")
    }

    /// Drains all groups, each with a client of its own, then lists the dead letters and looks for leaks.
    /// `patience` is how often each drain may meet a failure.
    pub(crate) async fn drain_all(&mut self, patience: u32) -> anyhow::Result<()> {
        let nodes: Vec<_> = self.shared.nodes.iter().map(|address| address.node).collect();
        self.drain(&nodes, patience).await
    }

    /// The same, looking for leaks only on `nodes`.
    pub(crate) async fn drain(&mut self, nodes: &[u16], patience: u32) -> anyhow::Result<()> {
        let started = Instant::now();
        self.set(Phase::Up);
        let mut drains = JoinSet::new();
        for plan in self.plans() {
            for group in plan.groups {
                drains.spawn(workload::drain(self.client(), plan, group, patience));
            }
        }
        let mut met = 0;
        while let Some(done) = drains.join_next().await {
            met += done?.map_err(Error::msg)?;
        }
        let mut client = self.client();
        for plan in self.plans() {
            workload::check_drained(&mut client, plan, patience)
                .await
                .map_err(Error::msg)?;
        }
        self.note_leftovers(nodes).await?;
        say(format_args!(
            "drained in {:.1} s; failures met meanwhile: {met}",
            started.elapsed().as_secs_f64()
        ));
        Ok(())
    }

    /// Records what each of these nodes still holds.
    pub(crate) async fn note_leftovers(&mut self, nodes: &[u16]) -> anyhow::Result<()> {
        for &node in nodes {
            note_leftovers(&mut self.client_at(node).broker, node).await?;
        }
        Ok(())
    }
}
