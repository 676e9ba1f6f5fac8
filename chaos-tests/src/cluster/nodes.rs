//! The processes of one cluster, and what they say of themselves.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use laneway_rig::Signal;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::clock::faketime::Leftovers;
use crate::host::Hosts;
use crate::host::freezer::Frozen;
use crate::host::machine::Machine;
use crate::host::tracer::Tracer;
use crate::http::{Answer, Call, Connection};
use crate::journals;
use crate::relay::Relays;
use crate::server::{Server, ServerOptions, Settings};
use crate::workload::client::Address;

mod acts;
pub(super) mod damage;

/// Longest wait for an answer of an admin route.
const ADMIN_DEADLINE: Duration = Duration::from_secs(3);

/// Longest wait for an answer to a change of the cluster: a new replica gets everything first.
const CHANGE_DEADLINE: Duration = Duration::from_secs(30);

/// Between two looks at the same thing.
const POLL: Duration = Duration::from_millis(20);

/// Name of the catalog's group.
pub(crate) const CATALOG: &str = "catalog";

/// What a node says of its groups.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Status {
    pub(crate) groups: Vec<GroupStatus>,
}

/// One group there.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct GroupStatus {
    pub(crate) partition: String,
    pub(crate) term: u64,
    pub(crate) leads: bool,
    pub(crate) commit_index: u64,
    pub(crate) applied_index: u64,
}

/// What a node says of the cluster.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct ClusterView {
    pub(crate) groups: Vec<GroupView>,
}

/// One group there.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct GroupView {
    pub(crate) partition: String,
    pub(crate) members: Vec<MemberView>,
}

/// One member there.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct MemberView {
    pub(crate) node: u16,
    pub(crate) generation: String,
    pub(crate) voter: bool,
}

/// A digest as a node gives it.
#[derive(Clone, Debug, Deserialize)]
pub(crate) struct GroupDigest {
    pub(crate) partition: String,
    pub(crate) applied_index: u64,
    pub(crate) digest: String,
}

#[derive(Debug, Deserialize)]
struct Digests {
    groups: Vec<GroupDigest>,
}

/// In the order in which they may be dropped: what a cgroup holds cannot be killed.
#[derive(Debug)]
struct Slot {
    node: u16,
    options: ServerOptions,
    held: Option<Frozen>,
    server: Option<Server>,
    tracer: Option<Tracer>,
    frozen: bool,
    /// Of its processes with a clock of their own.
    leftovers: Vec<Leftovers>,
}

/// The nodes, numbered from 1; dropped, all are killed, then their hosts go.
#[derive(Debug)]
pub(crate) struct Nodes {
    slots: Vec<Slot>,
    relays: Option<Relays>,
    machine: Option<Machine>,
}

/// What a cluster is made of.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Site<'a> {
    pub(crate) dir: &'a Path,
    pub(crate) binary: &'a Path,
    pub(crate) nodes: u16,
    pub(crate) settings: Settings,
    pub(crate) hosts: Hosts,
    /// Nodes find each other through relays.
    pub(crate) relayed: bool,
}

impl Nodes {
    /// On loopback, without relays; nothing is started yet.
    pub(crate) fn new(dir: &Path, binary: &Path, nodes: u16, settings: Settings) -> anyhow::Result<Self> {
        let options = ServerOptions::cluster(dir, binary, nodes, settings)?;
        Ok(Self::with(options, None, None))
    }

    /// Makes hosts and relays; nothing is started yet.
    pub(crate) async fn on(site: Site<'_>) -> anyhow::Result<Self> {
        let machine = match site.hosts {
            Hosts::Loopback => None,
            Hosts::Own => Some(tokio::task::block_in_place(|| {
                Machine::make(site.dir, site.nodes)
            })?),
        };
        let mut options = match &machine {
            None => ServerOptions::cluster(site.dir, site.binary, site.nodes, site.settings)?,
            Some(machine) => machine.options(site.dir, site.binary, site.settings),
        };
        let mut relays = None;
        if site.relayed {
            let own_ip = machine
                .as_ref()
                .map_or_else(|| "127.0.0.1".to_owned(), Machine::own_address);
            let peers = options.first().and_then(|first| first.member.as_ref());
            let peers = peers.map(|member| member.peers.to_vec()).unwrap_or_default();
            let made = Relays::between(&own_ip, &peers).await?;
            for member in options.iter_mut().filter_map(|options| options.member.as_mut()) {
                member.peers = made.peers_of(member.node, &peers);
            }
            relays = Some(made);
        }
        Ok(Self::with(options, relays, machine))
    }

    fn with(options: Vec<ServerOptions>, relays: Option<Relays>, machine: Option<Machine>) -> Self {
        let slots = (1..).zip(options).map(|(node, options)| Slot {
            node,
            options,
            held: None,
            server: None,
            tracer: None,
            frozen: false,
            leftovers: Vec::new(),
        });
        Self {
            slots: slots.collect(),
            relays,
            machine,
        }
    }

    /// From their next starts on they keep journals for the judge.
    pub(crate) fn keep_journals(&mut self) {
        for slot in &mut self.slots {
            slot.options.journal = true;
        }
    }

    /// Copies the journals of all lively nodes beside the history in `dir`.
    pub(crate) async fn take_journals(&self, dir: &Path) -> anyhow::Result<()> {
        let lively = self.lively();
        for slot in self.slots.iter().filter(|slot| lively.contains(&slot.node)) {
            let mut connection = self.admin(slot)?;
            journals::take(&mut connection, slot.node, dir).await?;
        }
        Ok(())
    }

    /// The same for some nodes of a grown cluster.
    pub(crate) async fn take_journals_of(
        &self,
        nodes: &[u16],
        partitions: u16,
        dir: &Path,
    ) -> anyhow::Result<()> {
        for slot in self.slots.iter().filter(|slot| nodes.contains(&slot.node)) {
            journals::take_first(&mut self.admin(slot)?, slot.node, partitions, dir).await?;
        }
        Ok(())
    }

    pub(crate) fn addresses(&self) -> Vec<Address> {
        let address = |slot: &Slot| Address {
            node: slot.node,
            authority: slot.options.authority(),
        };
        self.slots.iter().map(address).collect()
    }

    /// All numbers.
    pub(crate) fn all(&self) -> Vec<u16> {
        self.slots.iter().map(|slot| slot.node).collect()
    }

    /// Those that run and are not frozen.
    pub(crate) fn lively(&self) -> Vec<u16> {
        let lively = self
            .slots
            .iter()
            .filter(|slot| slot.server.is_some() && !slot.frozen);
        lively.map(|slot| slot.node).collect()
    }

    /// The others that are lively.
    pub(crate) fn others(&self, node: u16) -> Vec<u16> {
        self.lively().into_iter().filter(|other| *other != node).collect()
    }

    fn slot(&mut self, node: u16) -> anyhow::Result<&mut Slot> {
        let slot = self.slots.iter_mut().find(|slot| slot.node == node);
        slot.with_context(|| format!("there is no node {node}"))
    }

    fn server(&mut self, node: u16) -> anyhow::Result<&mut Server> {
        let slot = self.slot(node)?;
        slot.server
            .as_mut()
            .with_context(|| format!("node {node} does not run"))
    }

    pub(crate) fn start(&mut self, node: u16) -> anyhow::Result<()> {
        let slot = self.slot(node)?;
        ensure!(slot.server.is_none(), "node {node} runs already");
        let server = Server::start(&slot.options)?;
        if slot
            .options
            .environment
            .iter()
            .any(|(key, _)| key == "LD_PRELOAD")
        {
            slot.leftovers.push(Leftovers::of(server.process.id()));
        }
        slot.server = Some(server);
        slot.frozen = false;
        Ok(())
    }

    pub(crate) fn process_id(&mut self, node: u16) -> anyhow::Result<u32> {
        Ok(self.server(node)?.process.id())
    }

    /// Starts all that do not run.
    pub(crate) fn start_all(&mut self) -> anyhow::Result<()> {
        for node in self.all() {
            if self.slot(node)?.server.is_none() {
                self.start(node)?;
            }
        }
        Ok(())
    }

    /// SIGKILL to all of these; gives the moment of the first. [`Self::end_kill`] must follow.
    pub(crate) fn begin_kill(&mut self, nodes: &[u16]) -> anyhow::Result<Instant> {
        let at = Instant::now();
        for node in nodes {
            let killed = self.server(*node)?.process.signal(Signal::KILL);
            killed.with_context(|| format!("node {node}"))?;
        }
        Ok(at)
    }

    /// Waits for their ends.
    pub(crate) fn end_kill(&mut self, nodes: &[u16]) -> anyhow::Result<()> {
        for node in nodes {
            self.server(*node)?.process.reap()?;
            let slot = self.slot(*node)?;
            slot.server = None;
            slot.tracer = None;
            slot.frozen = false;
        }
        Ok(())
    }

    /// Both.
    pub(crate) fn kill(&mut self, nodes: &[u16]) -> anyhow::Result<()> {
        self.begin_kill(nodes)?;
        self.end_kill(nodes)
    }

    /// SIGSTOP; gives the moment.
    pub(crate) fn freeze(&mut self, node: u16) -> anyhow::Result<Instant> {
        let at = Instant::now();
        self.server(node)?.process.signal(Signal::STOP)?;
        self.slot(node)?.frozen = true;
        Ok(at)
    }

    /// SIGCONT.
    pub(crate) fn thaw(&mut self, node: u16) -> anyhow::Result<()> {
        self.server(node)?.process.signal(Signal::CONT)?;
        self.slot(node)?.frozen = false;
        Ok(())
    }

    /// Besides this process's own, from the node's next start on.
    pub(crate) fn set_environment(
        &mut self,
        node: u16,
        environment: Vec<(String, String)>,
    ) -> anyhow::Result<()> {
        self.slot(node)?.options.environment = environment;
        Ok(())
    }

    /// How the node is started next.
    pub(crate) fn options_mut(&mut self, node: u16) -> anyhow::Result<&mut ServerOptions> {
        Ok(&mut self.slot(node)?.options)
    }

    /// Removes the data of a node that does not run.
    pub(crate) fn wipe(&mut self, node: u16) -> anyhow::Result<()> {
        let slot = self.slot(node)?;
        ensure!(slot.server.is_none(), "node {node} still runs");
        let data = &slot.options.data;
        std::fs::remove_dir_all(data).with_context(|| data.display().to_string())
    }

    /// Waits until the node says that it serves; gives the time since its start.
    pub(crate) async fn ready(&mut self, node: u16, within: Duration) -> anyhow::Result<Duration> {
        let ready = self.server(node)?.ready(within).await;
        ready.with_context(|| format!("node {node}"))
    }

    /// Waits for all that run; gives the longest time since a start.
    pub(crate) async fn ready_all(&mut self, within: Duration) -> anyhow::Result<Duration> {
        let mut longest = Duration::ZERO;
        for node in self.lively() {
            longest = longest.max(self.ready(node, within).await?);
        }
        Ok(longest)
    }

    /// To a node's admin routes, which answer only on its own host.
    fn admin(&self, slot: &Slot) -> anyhow::Result<Connection> {
        let Some(machine) = &self.machine else {
            return Ok(Connection::new(slot.options.authority()));
        };
        let namespace = machine.wire(slot.node)?.namespace();
        Ok(Connection::new(Machine::admin_authority()).in_namespace(Some(namespace)))
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, node: u16, path: &str) -> anyhow::Result<T> {
        let body = self.get_bytes(node, path).await?;
        serde_json::from_slice(&body).with_context(|| format!("{path} of node {node}"))
    }

    pub(crate) async fn get_bytes(&self, node: u16, path: &str) -> anyhow::Result<Bytes> {
        let slot = self.slots.iter().find(|slot| slot.node == node);
        let slot = slot.with_context(|| format!("there is no node {node}"))?;
        let mut connection = self.admin(slot)?;
        let answer = connection.call(Call::get(path, ADMIN_DEADLINE)).await?;
        ensure!(answer.status == 200, "{path} of node {node}: {}", answer.brief());
        Ok(answer.body)
    }

    pub(crate) async fn status(&self, node: u16) -> anyhow::Result<Status> {
        self.get(node, "/admin/v1/status").await
    }

    pub(crate) async fn view(&self, node: u16) -> anyhow::Result<ClusterView> {
        self.get(node, "/admin/v1/cluster").await
    }

    pub(crate) async fn digests(&self, node: u16) -> anyhow::Result<Vec<GroupDigest>> {
        let digests: Digests = self.get(node, "/admin/v1/digest").await?;
        Ok(digests.groups)
    }

    /// Who leads each group now, by the nodes' own word: of several the one of the highest term.
    pub(crate) async fn leaders(&self) -> BTreeMap<String, u16> {
        let mut leaders: BTreeMap<String, (u64, u16)> = BTreeMap::new();
        for node in self.lively() {
            let Ok(status) = self.status(node).await else {
                continue;
            };
            for group in status.groups.into_iter().filter(|group| group.leads) {
                let leader = leaders.entry(group.partition).or_insert((group.term, node));
                *leader = (group.term, node).max(*leader);
            }
        }
        leaders
            .into_iter()
            .map(|(group, (_, node))| (group, node))
            .collect()
    }

    /// Waits until the group has a leader.
    pub(crate) async fn leader_of(&self, group: &str, within: Duration) -> anyhow::Result<u16> {
        let started = Instant::now();
        loop {
            if let Some(leader) = self.leaders().await.get(group) {
                return Ok(*leader);
            }
            if started.elapsed() > within {
                bail!("{group} had no leader within {within:?}");
            }
            tokio::time::sleep(POLL).await;
        }
    }

    /// Partitions (not the catalog) that the node leads.
    pub(crate) async fn led_by(&self, node: u16) -> Vec<u16> {
        let leaders = self.leaders().await.into_iter();
        leaders
            .filter(|(_, leader)| *leader == node)
            .filter_map(|(group, _)| group.parse().ok())
            .collect()
    }

    /// Asks `at` to let `to` lead the group.
    pub(crate) async fn transfer(&self, at: u16, group: &str, to: u16) -> anyhow::Result<()> {
        let body = serde_json::json!({"change": "transfer_leader", "node": to, "partition": group});
        let answer = self.change(at, &body).await?;
        ensure!(answer.status == 200, "transfer of {group}: {}", answer.brief());
        Ok(())
    }

    /// Asks `at` for a change of the cluster.
    pub(crate) async fn change(&self, at: u16, body: &serde_json::Value) -> anyhow::Result<Answer> {
        self.post(at, "/admin/v1/cluster/changes", body).await
    }

    pub(crate) async fn post(&self, at: u16, path: &str, body: &serde_json::Value) -> anyhow::Result<Answer> {
        let slot = self.slots.iter().find(|slot| slot.node == at);
        let slot = slot.with_context(|| format!("there is no node {at}"))?;
        let body = Bytes::from(body.to_string());
        let call = Call::post(path, body, CHANGE_DEADLINE);
        Ok(self.admin(slot)?.call(call).await?)
    }

    /// Terms of all groups: the highest that any lively node has seen.
    pub(crate) async fn terms(&self) -> BTreeMap<String, u64> {
        let mut terms: BTreeMap<String, u64> = BTreeMap::new();
        for node in self.lively() {
            let Ok(status) = self.status(node).await else {
                continue;
            };
            for group in status.groups {
                let term = terms.entry(group.partition).or_default();
                *term = group.term.max(*term);
            }
        }
        terms
    }

    /// Length of the node's log.
    pub(crate) fn log_bytes(&self, node: u16) -> usize {
        self.log(node).len()
    }

    /// Lines of the node's log that contain this, from a byte on.
    pub(crate) fn log_lines(&self, node: u16, from: usize, wanted: &str) -> Vec<String> {
        let text = self.log(node);
        let text = String::from_utf8_lossy(text.get(from..).unwrap_or_default());
        let lines = text.lines().filter(|line| line.contains(wanted));
        lines.map(str::to_owned).collect()
    }

    fn log(&self, node: u16) -> Vec<u8> {
        let slot = self.slots.iter().find(|slot| slot.node == node);
        let text = slot.and_then(|slot| std::fs::read(&slot.options.log).ok());
        text.unwrap_or_default()
    }

    /// Panics in the nodes' logs, of the runtime's own words or of the broker's hook.
    pub(crate) fn panics(&self) -> usize {
        let logs = self.slots.iter().map(|slot| &slot.options.log);
        let panics = logs.map(|log| {
            let text = std::fs::read(log).unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            let is_panic =
                |line: &&str| line.contains("panicked at") || line.contains("laneway_server::logging: panic");
            text.lines().filter(is_panic).count()
        });
        panics.sum()
    }

    /// Lines of the nodes' logs that a healthy broker never writes: panics and errors. All are counted, the
    /// first given.
    pub(crate) fn bad_log_lines(&self, shown_max: usize) -> (usize, Vec<String>) {
        let (mut count, mut shown) = (0, Vec::new());
        for slot in &self.slots {
            let text = std::fs::read(&slot.options.log).unwrap_or_default();
            let text = String::from_utf8_lossy(&text);
            let bad = |line: &&str| line.contains("ERROR") || line.contains("panicked at");
            for line in text.lines().filter(bad) {
                count += 1;
                if shown.len() < shown_max {
                    shown.push(format!("node {}: {line}", slot.node));
                }
            }
        }
        (count, shown)
    }
}
