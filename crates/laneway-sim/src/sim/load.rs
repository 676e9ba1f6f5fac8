//! Runs [`crate::workload`] against the simulated nodes, with the checks that only a simulation can make.

pub(super) mod archive;
mod broker;
mod client;
mod convert;
pub(super) mod growth;
mod jobs;
mod lifecycle;
mod messages;
pub(super) mod overlap;
mod plan;
mod quiet;
mod state;
mod topics;
mod upgrade;
mod waking;
mod workflows;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join5;
use laneway_node::ClusterChange;
use tokio::sync::watch;
use tokio::task::JoinSet;

use self::client::{Client, SimBroker};
use self::plan::{OVERLAP_QUEUES, QUEUES};
use super::data_loss::DataLoss;
use super::machine::Machine;
use crate::oracle::history::{History, Promises, Record};
use crate::workload::{self, Role, lane_name};

/// Longest time for a step of the setup to succeed while nothing is wrong.
const SETUP_MAX: Duration = Duration::from_secs(30);

/// After the faults, within this time every kind of request must have been served.
const LIVENESS_MAX: Duration = Duration::from_secs(30);

/// What the history's judge holds the cluster to.
const PROMISES: Promises = Promises {
    election_us: 1_000_000,
    silence_us: 30_000_000,
};

/// Longest wait for the clients to end what they are doing.
const CLIENTS_END_MAX: Duration = Duration::from_secs(90);

/// Late groups start this long after the load.
const LATE: Duration = Duration::from_secs(5);

/// Failed requests that a drain tolerates: leadership may still be moving.
const FAILURES_MAX: u32 = 100;

/// Digests are asked for so often, until all nodes have applied the same.
const DIGEST_ROUNDS_MAX: u32 = 200;

/// What the run and its clients share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) machines: Vec<Rc<Machine>>,
    pub(super) history: RefCell<History>,
    /// What a client met that no client should, such as a malformed answer.
    pub(super) odd: RefCell<Vec<String>>,
    pub(super) phase: watch::Receiver<Phase>,
    pub(super) seed: u64,
    /// The cluster starts at the previous release's feature level.
    pub(super) upgrades: bool,
    pub(super) load_time: Duration,
    pub(super) steps: super::steps::Steps,
    pub(super) splits: Option<growth::SplitFaults>,
    pub(super) overlap: Option<overlap::Overlap>,
    pub(super) bucket: Option<archive::Bucket>,
    pub(super) uses_state_store: bool,
    pub(super) uses_jobs: bool,
    pub(super) uses_topics: bool,
    pub(super) uses_workflows: bool,
    pub(super) data_loss: DataLoss,
    /// A client is causing the faults. The load goes on until it is done, without random ones.
    pub(super) scripted: std::cell::Cell<bool>,
    /// Share of answers that get lost on their way to the client, in thousandths.
    pub(super) answers_lost: std::cell::Cell<u32>,
    /// How often each disturbance on the client side happened, for the report.
    pub(super) counts: RefCell<BTreeMap<&'static str, u64>>,
    /// A node that was taken out of the cluster, and is to be in it at the end.
    pub(super) missing: std::cell::Cell<Option<u16>>,
    /// Every change of the cluster that is under way holds a clone.
    pub(super) changing: Rc<()>,
}

/// Where the run stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Phase {
    /// Queues and groups are made.
    Setup,
    /// Load and faults.
    Load,
    /// No fault any more.
    Healed,
}

impl Shared {
    pub(super) fn record(&self, record: Record) {
        self.history.borrow_mut().add(record);
    }

    /// Adds what the replicas have applied so far to the history.
    pub(super) fn read_journals(&self) {
        for machine in &self.machines {
            let read = machine.read_journals(&mut self.history.borrow_mut().journals);
            read.unwrap_or_else(|why| self.note_odd(why));
        }
    }

    async fn healed(&self) {
        // The sender outlives the clients.
        drop(self.phase.clone().wait_for(|phase| *phase == Phase::Healed).await);
    }

    fn count(&self, what: &'static str) {
        *self.counts.borrow_mut().entry(what).or_default() += 1;
    }

    pub(super) fn note_odd(&self, what: String) {
        tracing::warn!(what, "a client met something odd");
        let mut odd = self.odd.borrow_mut();
        if !odd.contains(&what) {
            odd.push(what);
        }
    }
}

/// Simulated microseconds since the start, the clock of the history.
pub(super) fn now_us() -> u64 {
    super::clock::micros(turmoil::sim_elapsed().unwrap_or_default())
}

/// Everything that the clients do, from the setup to the last digest. `loaded` is told once the faults may
/// begin.
pub(super) async fn run(shared: Rc<Shared>, loaded: Rc<std::cell::Cell<bool>>) -> Result<(), String> {
    let client = connector(Rc::clone(&shared));
    if let Some(bucket) = &shared.bucket {
        return Box::pin(archive::run(bucket, &client, &loaded)).await;
    }
    shared.record(Record::Promises(PROMISES));
    let mut first = client();
    let queues = if shared.overlap.is_some() {
        &QUEUES[..OVERLAP_QUEUES]
    } else {
        QUEUES
    };
    for plan in queues {
        workload::prepare(&mut first, plan).await?;
    }
    if shared.overlap.is_some() {
        overlap::prepare(&mut first).await?;
    }
    if shared.uses_topics {
        Box::pin(topics::prepare(&mut first)).await?;
    }
    let mut clients = spawn_clients(&shared, &client, queues);
    let scenarios = tokio::task::spawn_local(run_scenarios(Rc::clone(&shared), client.clone()));
    loaded.set(true);
    if let Some(faults) = shared.splits {
        growth::run(client().broker, faults).await?;
    }
    if let Some(overlap) = &shared.overlap {
        Box::pin(overlap.run(&client)).await?;
    }
    if shared.upgrades {
        upgrade::run(client().broker).await?;
    }
    shared.healed().await;
    if let Some(node) = shared.missing.get() {
        put_back(&mut first.broker, node).await?;
    }
    prove_liveness(&mut first.broker).await?;
    let ended = async { while clients.join_next().await.is_some() {} };
    tokio::time::timeout(CLIENTS_END_MAX, ended)
        .await
        .map_err(|_| "the clients did not end".to_owned())?;
    let mut drains = JoinSet::new();
    for plan in queues {
        for group in plan.groups {
            drains.spawn_local(workload::drain(client(), plan, group, FAILURES_MAX));
        }
    }
    lifecycle::without_faults(client()).await?;
    while let Some(drained) = drains.join_next().await {
        drained.map_err(|error| error.to_string())??;
    }
    scenarios.await.map_err(|error| error.to_string())?;
    let mut last = client();
    for plan in queues {
        workload::check_drained(&mut last, plan, FAILURES_MAX).await?;
    }
    if shared.overlap.is_none() {
        quiet::lease_ends(&mut last.broker, &mut first.broker).await?;
        Box::pin(waking::check_waking(&client)).await?;
    }
    workload::messages::check_progress(&mut last).await?;
    quiet::note_leftovers(&mut last.broker).await?;
    compare_digests(&mut last.broker).await
}

/// The workloads that check their own results.
async fn run_scenarios(shared: Rc<Shared>, client: impl Fn() -> Client) {
    let all = async || {
        join5(
            messages::run(&client),
            run_if(shared.uses_state_store, Box::pin(state::run(&client))),
            run_if(shared.uses_jobs, Box::pin(jobs::run(&client))),
            run_if(shared.uses_topics, Box::pin(topics::run(&client))),
            run_if(shared.uses_workflows, Box::pin(workflows::run(&client))),
        )
        .await;
    };
    shared.data_loss.restart_after(all).await
}

async fn run_if(is_used: bool, work: impl Future<Output = ()>) {
    if is_used {
        work.await;
    }
}

/// Starts the clients of the lane queues.
fn spawn_clients(
    shared: &Rc<Shared>,
    client: &(impl Fn() -> Client + Clone + 'static),
    queues: &'static [workload::QueuePlan],
) -> JoinSet<()> {
    let mut clients = JoinSet::new();
    for plan in queues {
        for (late, delay) in [(false, Duration::ZERO), (true, LATE)] {
            for role in Role::all(plan, late) {
                let client = client();
                clients.spawn_local(async move {
                    tokio::time::sleep(delay).await;
                    role.run(client, plan).await;
                });
            }
        }
    }
    for _ in 0..lifecycle::CLIENTS {
        let (shared, client) = (Rc::clone(shared), client.clone());
        clients.spawn_local(async move {
            shared
                .data_loss
                .restart_after(async || lifecycle::under_faults(client()).await)
                .await;
        });
    }
    clients
}

/// Makes clients, each with a new number.
fn connector(shared: Rc<Shared>) -> impl Fn() -> Client + Clone {
    let next = Rc::new(std::cell::Cell::new(0));
    move || {
        let (shared, number) = (Rc::clone(&shared), next.replace(next.get() + 1));
        Client::new(shared.seed, number, |rng| SimBroker { shared, rng })
    }
}

/// Makes a node a member of every group again. It is refused while the node is not there yet.
async fn put_back(client: &mut SimBroker, node: u16) -> Result<(), String> {
    let started = tokio::time::Instant::now();
    // A removal that was asked for before the faults ended, over a node that was cut off, would still come
    // after it.
    while Rc::strong_count(&client.shared.changing) > 1 {
        if started.elapsed() > SETUP_MAX {
            return Err("a change of the cluster does not end".to_owned());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    loop {
        let mut last = String::new();
        for asked in client.nodes() {
            let change = ClusterChange::AddNode(node);
            match client
                .at_node(
                    asked,
                    move |node| async move { node.change_cluster(change).await },
                )
                .await
            {
                Some(Ok(_)) => return Ok(()),
                Some(Err(error)) => last = error.to_string(),
                None => {}
            }
        }
        if started.elapsed() > SETUP_MAX {
            return Err(format!("node {node} cannot be added: {last}"));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// The queues' pushes and pops work again.
async fn prove_liveness(client: &mut SimBroker) -> Result<(), String> {
    let by = tokio::time::Instant::now() + LIVENESS_MAX;
    for node in client.nodes() {
        for lane in 0..8 {
            let lane = lane_name(lane);
            while let Err(why) = client.push_one(node, "probe", &lane).await {
                if tokio::time::Instant::now() >= by {
                    return Err(format!(
                        "node {node} does not serve {lane} within {LIVENESS_MAX:?} after the last fault: {why}"
                    ));
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    Ok(())
}

/// Asks all nodes for their digests until they have applied the same entries.
async fn compare_digests(client: &mut SimBroker) -> Result<(), String> {
    let copies_min = match client.shared.overlap {
        Some(_) => overlap::REPLICAS.into(),
        None => client.nodes().len(),
    };
    let mut last = String::new();
    for _ in 0..DIGEST_ROUNDS_MAX {
        let (mut indexes, mut all): (BTreeMap<String, Vec<u64>>, _) = (BTreeMap::new(), true);
        for node in client.nodes() {
            let digests = client.digests_of(node).await;
            all &= digests.is_some();
            for (group, index, _) in digests.into_iter().flatten() {
                indexes.entry(group).or_default().push(index);
            }
        }
        let agree =
            |copies: &Vec<u64>| copies.len() >= copies_min && copies.iter().all(|index| *index == copies[0]);
        if all && indexes.values().all(agree) {
            return Ok(());
        }
        last = format!("{indexes:?}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Err(format!(
        "the nodes do not come to the same applied entries: {last}"
    ))
}
