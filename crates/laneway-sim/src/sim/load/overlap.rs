//! An operator who starts long operations at random, without waiting for each other or for the faults to end.
//!
//! Once the faults are over, every group with a running majority must serve, and every accepted operation
//! must end.

mod disaster;
mod ledger;
mod operations;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{join5, try_join};
use laneway_node::messages::{DEFAULT_PROJECT, PageRequest};
use laneway_node::{Node, NodeState, PlacementChange, RequestError};
use rand::Rng;
use rand::seq::IndexedRandom;
use tokio::time::{Instant, sleep};

use self::ledger::Ledger;
use super::client::{Client, SimBroker};
use super::{LIVENESS_MAX, SETUP_MAX};
use crate::sim::machine::{Machine, Process};
use crate::workload::lane_name;

pub(super) const REPLICAS: u16 = 3;

/// After the faults, all accepted operations end within this time.
const OPERATIONS_MAX: Duration = Duration::from_secs(60);

const POLL: Duration = Duration::from_millis(200);

/// What the report counts. A campaign fails if one of them never happens.
const OPERATIONS: [&str; 11] = [
    "growth",
    "node removed",
    "node drained",
    "node replaced",
    "long outage",
    "backup",
    "restore",
    "restore on every node",
    "offline recovery",
    "online recovery",
    "operation cancelled",
];

#[derive(Debug)]
pub(crate) struct Overlap {
    /// The length of the load.
    seconds: u64,
    /// The only node that loses its data, unless there is a disaster.
    victim: u16,
    /// Set to end the present faults at once.
    pub(crate) ends_faults: Cell<bool>,
    ledger: Ledger,
    /// The latest backup, and how many of the ledger's numbers it must hold.
    backup: RefCell<Option<(Vec<u8>, u64)>>,
    /// A restore or an offline recovery has made a new cluster, which must add its nodes by itself.
    is_new_cluster: Cell<bool>,
}

/// Sets the replication factor. The surplus replicas are still being removed when the faults begin.
pub(super) async fn prepare(client: &mut Client) -> Result<(), String> {
    ledger::prepare(client).await?;
    let broker = &mut client.broker;
    broker
        .shared
        .counts
        .borrow_mut()
        .extend(OPERATIONS.map(|name| (name, 0)));
    until("setting the replication factor", SETUP_MAX, async || {
        operations::configure(broker, Some(REPLICAS)).await
    })
    .await
}

impl Overlap {
    pub(crate) fn new(seconds: u64, victim: u16) -> Self {
        Self {
            seconds,
            victim,
            ends_faults: Cell::new(false),
            ledger: Ledger::default(),
            backup: RefCell::default(),
            is_new_cluster: Cell::new(false),
        }
    }

    /// Returns once the faults are over and all nodes are ready.
    pub(super) async fn run(&self, connect: impl Fn() -> Client) -> Result<(), String> {
        let mut client = connect();
        let shared = Rc::clone(&client.broker.shared);
        let operator = async {
            if client.rng.random() {
                let after = Duration::from_secs(self.seconds).mul_f64(client.rng.random_range(0.3..0.7));
                self.operate_until(&connect, sleep(after)).await;
                self.lose_data(&mut client).await?;
            }
            self.operate_until(&connect, shared.healed()).await;
            if shared.data_loss.at.get().is_none() {
                // The others have just come back, and must do without it.
                let _held = hold_down(&client.broker.machine(self.victim)).await;
                until("serving with a majority", LIVENESS_MAX, async || {
                    members_serve(&mut client.broker, Some(self.victim)).await
                })
                .await?;
            }
            Ok::<_, String>(())
        };
        try_join(Box::pin(operator), self.ledger.write(connect()).map(Ok)).await?;
        self.await_operations(&mut client.broker).await?;
        self.ledger.check(&mut client).await
    }

    async fn operate_until(&self, connect: impl Fn() -> Client, end: impl Future<Output = ()>) {
        let operations = join5(
            operations::grow(connect()),
            operations::cause_outages(connect()),
            self.change_members(connect()),
            self.take_backups(connect()),
            self.cancel_operations(connect()),
        );
        tokio::select! {
            biased;
            () = end => {}
            _ = Box::pin(operations) => {}
        }
    }

    async fn await_operations(&self, broker: &mut SimBroker) -> Result<(), String> {
        let victim = broker.machine(self.victim);
        until("ending the accepted operations", OPERATIONS_MAX, async || {
            operations::announce_address(broker, &victim).await?;
            broker.ask(async |node| Ok(unfinished(&node).await)).await?
        })
        .await?;
        until("bringing all nodes back", OPERATIONS_MAX, async || {
            if !self.is_new_cluster.get() {
                for node in broker.nodes() {
                    operations::add(broker, node).await?;
                    broker.change(PlacementChange::Undrain(node)).await?;
                }
            }
            broker.ask(async |node| Ok(unfinished(&node).await)).await??;
            match members_serve(broker, None).await? {
                count if count == broker.nodes().len() => Ok(()),
                count => Err(format!("there are {count} members")),
            }
        })
        .await?;
        until("a backup", OPERATIONS_MAX, async || {
            self.take_backup(broker).await
        })
        .await
    }
}

/// Fails with the first operation that has not ended.
async fn unfinished(node: &Node) -> Result<(), String> {
    let (queues, page) = (node.message_queues(), PageRequest::default());
    let redriving = queues.list_queues(DEFAULT_PROJECT, &page, |queue| queue.redrive.is_some());
    if let Some(queue) = redriving.await.map_err(|error| error.to_string())?.items.first() {
        return Err(format!(
            "the redrive {:?} of {} is running",
            queue.redrive, queue.name
        ));
    }
    let growth = node.growth().status().await.map_err(|error| error.to_string())?;
    if growth.partitions < growth.target {
        return Err(format!("{growth:?}"));
    }
    let placement = node.placement().await;
    match &placement.waiting_for {
        Some(_) => Err(format!("{placement:?}")),
        None => Ok(()),
    }
}

/// Checks that every staying member but `except` is ready and takes pushes. Returns their number.
async fn members_serve(broker: &mut SimBroker, except: Option<u16>) -> Result<usize, String> {
    let placement = broker.ask(async |node| Ok(node.placement().await)).await?;
    if placement.groups.iter().any(|group| group.leader.is_none()) {
        return Err(format!("a group has no leader: {placement:?}"));
    }
    let staying = placement
        .nodes
        .iter()
        .filter(|member| member.state != NodeState::Leaving);
    let members: Vec<u16> = staying
        .map(|member| member.node)
        .filter(|node| Some(*node) != except)
        .collect();
    for &member in &members {
        match broker
            .at_node(member, |node| async move { Ok(node.readiness()) })
            .await
        {
            Some(Ok(readiness)) if readiness.ready => {}
            other => return Err(format!("node {member} is not ready: {other:?}")),
        }
        for lane in 0..4 {
            broker
                .push_one(member, "probe", &lane_name(u32::from(member) * 4 + lane))
                .await?;
        }
    }
    Ok(members.len())
}

/// Repeats `attempt` until it succeeds.
pub(super) async fn until<T>(
    what: &str,
    limit: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(why) if started.elapsed() > limit => {
                return Err(format!("{what} takes more than {limit:?}: {why}"));
            }
            Err(why) => tracing::debug!(what, why, "waiting"),
        }
        sleep(POLL).await;
    }
}

/// Returns once the machine is down. It starts again when the result is dropped.
pub(super) async fn hold_down(machine: &Machine) -> Rc<()> {
    let held = machine.hold_down();
    loop {
        // First, because a machine that was just started still counts as down.
        sleep(Duration::from_millis(10)).await;
        if *machine.process.borrow() == Process::Down {
            return held;
        }
    }
}

impl SimBroker {
    fn machine(&self, node: u16) -> Rc<Machine> {
        Rc::clone(&self.shared.machines[usize::from(node) - 1])
    }

    fn any_node(&mut self) -> u16 {
        *self.nodes().choose(&mut self.rng).expect("there are nodes")
    }

    /// Sends an operator's request to any node. Unlike a client's request, it may be rejected for any reason.
    async fn ask<T: 'static>(
        &mut self,
        work: impl AsyncFnOnce(Node) -> Result<T, RequestError> + 'static,
    ) -> Result<T, String> {
        let asked = self.any_node();
        match self.at_node(asked, |node| async move { work(node).await }).await {
            Some(result) => result.map_err(|error| format!("node {asked}: {error}")),
            None => Err(format!("node {asked} does not respond")),
        }
    }

    async fn change(&mut self, change: PlacementChange) -> Result<(), String> {
        let request = change.clone();
        let result = self
            .ask(async |node| node.change_placement(request, false).await.map(drop))
            .await;
        tracing::info!(?change, ?result, "a change of the placement returned");
        result
    }
}
