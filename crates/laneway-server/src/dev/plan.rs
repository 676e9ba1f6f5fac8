//! Which nodes, on which ports, with which files; and all that speaks against starting them.

use std::fmt::Write as _;
use std::fs::{self, File, TryLockError};
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail};
use laneway_node::{PARTITIONS_DEFAULT, Resident, reserve_address};

use super::{DEV_NODES_MAX, DevNodes};
use crate::config::raw::RawClusterFile;
use crate::config::tyo::TyoSetup;
use crate::config::{DevKey, ENCRYPTION_KEY_FILE, MASTER_KEY_FILE, own_key, parse};
use crate::run::{absolute, dev_webhook_ranges};

/// From a node's HTTP port to its port for the other nodes.
const PEER_PORT_OFFSET: u16 = 1000;

/// Name of the cluster, as of `laneway dev` without `--nodes`.
const CLUSTER: &str = "dev";

/// File that a running parent has locked.
const LOCK_FILE: &str = "dev.lock";

/// First line of the files made here.
const MADE_HERE: &str = "# Written by `laneway dev --nodes` at each start: edits are overwritten.\n";

/// A node to be started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedNode {
    pub(super) number: u16,
    pub(super) http: SocketAddr,
    peer: SocketAddr,
    /// The `[tyo]` table of its file, if any.
    tyo: String,
    /// Its configuration.
    pub(super) file: PathBuf,
}

/// All nodes to be started.
#[derive(Debug)]
pub(super) struct Plan {
    data: PathBuf,
    partitions: Option<u16>,
    pub(super) replicas: Option<u16>,
    pub(super) nodes: Vec<PlannedNode>,
}

impl Plan {
    /// Ports for all, all of them free. Makes nothing.
    pub(super) fn new(options: &DevNodes) -> Result<Self> {
        let data = absolute(&options.data);
        let addresses = addresses(options.listen, options.nodes)?;
        let nodes = (1..).zip(addresses).map(|(number, (http, peer))| PlannedNode {
            number,
            http,
            peer,
            tyo: String::new(),
            file: data.join(format!("node-{number}.toml")),
        });
        Ok(Self {
            nodes: nodes.collect(),
            partitions: options.partitions,
            replicas: None,
            data,
        })
    }

    pub(super) fn dirs(&self) -> Vec<PathBuf> {
        self.nodes
            .iter()
            .map(|node| folder_of(&self.data, node.number))
            .collect()
    }

    /// Gives the nodes consecutive tyo-mq ports, or free ones for port 0.
    pub(super) fn add_tyo(&mut self, tyo: &TyoSetup) -> Result<()> {
        // Holding the other ports makes an overlap fail here.
        let mut held: Vec<_> = self
            .nodes
            .iter()
            .flat_map(|node| [node.http, node.peer])
            .flat_map(TcpListener::bind)
            .collect();
        let (first, timeout) = (tyo.listen.port(), tyo.options.ack_timeout.as_millis());
        for node in &mut self.nodes {
            let port = first.checked_add(if first == 0 { 0 } else { node.number - 1 });
            let address = SocketAddr::new(
                tyo.listen.ip(),
                port.context("--tyo-listen leaves no room for a port per node")?,
            );
            let chosen = if first == 0 {
                reserve_address(address.ip())
            } else {
                Ok(address)
            };
            let listener = chosen.and_then(TcpListener::bind).map_err(|error| {
                anyhow!("cannot listen on {address}: {error}: choose another --tyo-listen")
            })?;
            node.tyo = format!(
                "tyo.listen = \"{}\"\ntyo.ack_timeout_ms = {timeout}\n",
                listener.local_addr()?
            );
            held.push(listener);
        }
        Ok(())
    }

    /// Makes the folder and the files. Returns the lock, which is held while it lives, and what is to be
    /// told.
    pub(super) fn prepare(&self) -> Result<(File, Vec<String>)> {
        let found = Found::look(&self.data);
        found.refuse_data_of_one(&self.data)?;
        fs::create_dir_all(&self.data).map_err(|error| not_made(&self.data, &error))?;
        let lock = lock(&self.data)?;
        let partitions = self.partitions(&found)?;
        self.refuse_fewer(&found)?;
        self.write_files(partitions)?;
        // A single node's directory may have become that of node 1.
        for file in [ENCRYPTION_KEY_FILE, MASTER_KEY_FILE] {
            let (shared, first) = (self.data.join(file), folder_of(&self.data, 1).join(file));
            if first.exists() && !shared.exists() {
                fs::rename(&first, &shared).map_err(|error| not_made(&shared, &error))?;
            }
        }
        let shared = self.data.join(ENCRYPTION_KEY_FILE);
        let mut notes = self.notes(&found);
        if !shared.exists() && !found.nodes.is_empty() {
            notes.push(format!(
                "{} was missing and has a new key: restore the old key to read messages encrypted with it",
                shared.display()
            ));
        }
        own_key(&self.data)?;
        DevKey::load_or_generate(&self.data, MASTER_KEY_FILE)?.save()?;
        Ok((lock, notes))
    }

    /// Nodes leave a cluster while it runs: without its folder alone a node would still be counted on.
    fn refuse_fewer(&self, found: &Found) -> Result<()> {
        let wanted = self.nodes.len();
        let Some(last) = found.nodes.last().filter(|last| usize::from(**last) > wanted) else {
            return Ok(());
        };
        let leaving = || (1..=*last).rev().filter(|number| usize::from(*number) > wanted);
        let removals: Vec<_> = leaving()
            .map(|number| format!("`laneway ctl cluster remove-node {number}`"))
            .collect();
        let folders: Vec<_> = leaving().map(|number| format!("node-{number}")).collect();
        bail!(
            "{} holds data of node {last}: give --nodes {last}. For fewer nodes start with --nodes {last}, remove nodes with {}, stop, delete {} there, and start with --nodes {wanted}",
            self.data.display(),
            removals.join(", then "),
            folders.join(" and "),
        )
    }

    fn partitions(&self, found: &Found) -> Result<u16> {
        let noted = || found.cluster.as_ref().map(|cluster| cluster.partitions);
        let before = found.partitions.or_else(noted);
        match (self.partitions, before.filter(|_| !found.nodes.is_empty())) {
            (Some(wanted), Some(made)) if wanted != made => bail!(
                "{} was created with {made} partitions, not {wanted}: leave --partitions out, or choose another directory with --data",
                self.data.display()
            ),
            (Some(wanted), _) => Ok(wanted),
            (None, made) => Ok(made.unwrap_or(PARTITIONS_DEFAULT)),
        }
    }

    fn write_files(&self, partitions: u16) -> Result<()> {
        let write = |path: &Path, text: &str| fs::write(path, text).map_err(|error| not_made(path, &error));
        write(&cluster_file(&self.data), &self.cluster_text(partitions))?;
        for node in &self.nodes {
            write(&node.file, &(node.text() + &node.tyo))?;
        }
        Ok(())
    }

    fn cluster_text(&self, partitions: u16) -> String {
        let mut text = format!("{MADE_HERE}name = \"{CLUSTER}\"\npartitions = {partitions}\n");
        if let Some(replicas) = self.replicas {
            let _ = writeln!(text, "replicas = {replicas}");
        }
        for PlannedNode { number, peer, .. } in &self.nodes {
            let _ = write!(text, "\n[[nodes]]\nnode = {number}\npeer = \"{peer}\"\n");
        }
        text
    }

    /// Nodes that come to a cluster which was founded without them.
    fn notes(&self, found: &Found) -> Vec<String> {
        let Some(first) = found.nodes.first().and_then(|number| self.node(*number)) else {
            return Vec::new();
        };
        let listed = |number: u16| {
            let cluster = found.cluster.as_ref();
            cluster.is_some_and(|cluster| cluster.nodes.iter().any(|node| node.node == number))
        };
        let new = self
            .nodes
            .iter()
            .filter(|node| !found.nodes.contains(&node.number) && !listed(node.number));
        new.map(|node| {
            format!(
                "node {number} is new to this cluster: `laneway ctl --url http://{} cluster add-node {number}` adds it",
                first.http,
                number = node.number
            )
        })
        .collect()
    }

    fn node(&self, number: u16) -> Option<&PlannedNode> {
        self.nodes.iter().find(|node| node.number == number)
    }
}

impl PlannedNode {
    fn text(&self) -> String {
        let Self { number, http, .. } = self;
        format!(
            "{MADE_HERE}node = {number}\nlisten = \"{http}\"\ndata_dir = \"node-{number}\"\nencryption_key_file = \"{ENCRYPTION_KEY_FILE}\"\nmaster_key_file = \"{MASTER_KEY_FILE}\"\nwebhooks.allow = {:?}\n",
            dev_webhook_ranges(*http)
        )
    }
}

/// What is in the folder before a start.
#[derive(Debug)]
struct Found {
    /// The node that lives in the folder itself.
    one: Option<Resident>,
    /// Nodes with data in folders of their own, ascending.
    nodes: Vec<u16>,
    /// What their data was made with.
    partitions: Option<u16>,
    /// The cluster file of an earlier start.
    cluster: Option<RawClusterFile>,
}

impl Found {
    fn look(data: &Path) -> Self {
        let has_data = |folder: &Path| folder.join("identity").exists();
        let cluster_file = cluster_file(data);
        // A file that is not readable is written anew, like one that is not there.
        let cluster = fs::read_to_string(&cluster_file).ok();
        let nodes: Vec<u16> = (1..=DEV_NODES_MAX)
            .filter(|number| has_data(&folder_of(data, *number)))
            .collect();
        let mut residents = nodes
            .iter()
            .filter_map(|number| Resident::of(&folder_of(data, *number)));
        Self {
            one: Resident::of(data),
            partitions: residents.find_map(|resident| resident.partitions),
            nodes,
            cluster: cluster.and_then(|text| parse::cluster_file(&cluster_file, &text).ok()),
        }
    }

    fn refuse_data_of_one(&self, data: &Path) -> Result<()> {
        let Some(one) = &self.one else {
            return Ok(());
        };
        let (shown, first) = (data.display(), folder_of(data, 1));
        if one.in_use {
            bail!("{shown} is in use by another process: stop it, or choose another directory with --data");
        }
        if !self.nodes.is_empty() {
            bail!(
                "{shown} holds both single-node and cluster data: choose another directory with --data, or move away the files outside node-N"
            );
        }
        match one.cluster.as_deref() {
            Some(CLUSTER) => bail!(
                "{shown} holds the data of one node, from `laneway dev` without --nodes: choose another directory with --data; or keep it as node 1: move its contents to {}, start again, and add the other nodes with `laneway ctl cluster add-node`",
                first.display()
            ),
            Some(cluster) => bail!(
                "{shown} holds the data of one node, of cluster {cluster:?}, which `laneway dev` did not create: choose another directory with --data"
            ),
            None => bail!(
                "{shown} holds the data of one node, and its identity file cannot be read: choose another directory with --data"
            ),
        }
    }
}

/// Refuses the folder of `laneway dev --nodes` for a single node: it would start empty beside the data.
pub(crate) fn refuse_data_of_several(data: &Path) -> Result<()> {
    let found = Found::look(data);
    let Some(last) = found.nodes.last().filter(|_| found.one.is_none()) else {
        return Ok(());
    };
    bail!(
        "{} holds the data of several nodes: start them with --nodes {last}, or choose another directory with --data",
        data.display()
    )
}

fn folder_of(data: &Path, number: u16) -> PathBuf {
    data.join(format!("node-{number}"))
}

fn cluster_file(data: &Path) -> PathBuf {
    data.join("cluster.toml")
}

fn lock(data: &Path) -> Result<File> {
    let path = data.join(LOCK_FILE);
    let file = File::create(&path).map_err(|error| not_made(&path, &error))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => bail!(
            "{} is in use by another `laneway dev --nodes`: stop it, or choose another directory with --data",
            data.display()
        ),
        Err(TryLockError::Error(error)) => {
            Err(error).with_context(|| format!("cannot lock {}", path.display()))
        }
    }
}

/// For each node its HTTP address and its address for the others. Every port is free at this moment.
fn addresses(listen: SocketAddr, nodes: u16) -> Result<Vec<(SocketAddr, SocketAddr)>> {
    if listen.port() == 0 {
        return free_addresses(listen.ip(), nodes);
    }
    // All nodes are on this machine, whoever may use their HTTP ports.
    let loopback = IpAddr::from(Ipv4Addr::LOCALHOST);
    let mut addresses = Vec::new();
    for step in 0..nodes {
        let http = listen.port().checked_add(step);
        let peer = http.and_then(|port| port.checked_add(PEER_PORT_OFFSET));
        let (Some(http), Some(peer)) = (http, peer) else {
            let highest = u16::MAX - PEER_PORT_OFFSET - (nodes - 1);
            bail!(
                "port {} leaves no room for {nodes} node(s), which need consecutive ports, and peer ports {PEER_PORT_OFFSET} above: give --listen a port up to {highest}",
                listen.port()
            );
        };
        addresses.push((
            SocketAddr::new(listen.ip(), http),
            SocketAddr::new(loopback, peer),
        ));
    }
    for (number, (http, peer)) in (1..).zip(&addresses) {
        for (address, whose) in [(http, ""), (peer, " for the other nodes")] {
            TcpListener::bind(address).map_err(|error| match error.kind() {
                io::ErrorKind::AddrInUse => taken(*address, &format!("node {number}{whose}"), nodes),
                _ => not_free(*address, &error),
            })?;
        }
    }
    Ok(addresses)
}

/// Free ports, which stay reserved while a node is down.
fn free_addresses(ip: IpAddr, nodes: u16) -> Result<Vec<(SocketAddr, SocketAddr)>> {
    let take = |ip| reserve_address(ip).map_err(|error| not_free(SocketAddr::new(ip, 0), &error));
    (0..nodes)
        .map(|_| Ok((take(ip)?, take(Ipv4Addr::LOCALHOST.into())?)))
        .collect()
}

fn not_free(address: SocketAddr, error: &io::Error) -> anyhow::Error {
    anyhow!("cannot listen on {address}: {error}: choose another address with --listen")
}

/// The refusal of a port that somebody has, with what it is for: --listen names only the first one.
fn taken(address: SocketAddr, whose: &str, nodes: u16) -> anyhow::Error {
    anyhow!(
        "{address} is in use, the address of {whose}: stop the process using it, or choose another first port with --listen: {nodes} node(s) need consecutive ports, and peer ports {PEER_PORT_OFFSET} above"
    )
}

/// The refusal of the folder that was given, or of a file in it.
fn not_made(path: &Path, error: &io::Error) -> anyhow::Error {
    anyhow!(
        "cannot write {}: {error}: --data must be a writable directory",
        path.display()
    )
}

#[cfg(test)]
mod tests;
