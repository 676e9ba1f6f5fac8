//! `laneway ctl cluster`: nodes and their replicas.

mod load;
mod operations;
mod placement;
mod recover;

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Subcommand;
use laneway_client::wire::{
    ClusterChangeResponse, ClusterGroup, ClusterMember, ClusterNode, ClusterResponse,
};
use laneway_client::{Client, ClientError, ClusterChange};

use super::table::{Table, masked};
use super::{fail_after_printing, known_id, shown};

/// How long adding a node is repeated: it first gets a copy of the data, which the broker waits for only so
/// long.
const ADD_WAIT: Duration = Duration::from_secs(3600);

/// How long another change is repeated when something else is in its way.
const CHANGE_WAIT: Duration = Duration::from_secs(30);

/// Longest wait for one answer: a change goes through the groups one after the other.
const ANSWER_WAIT: Duration = Duration::from_secs(3600);

/// Before a change is repeated.
const REPEAT_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug, Subcommand)]
pub(super) enum ClusterCommand {
    /// Show nodes and replicas as this node sees them. Exits 1 if a partition is unavailable.
    Status,
    /// Add a node, and wait until it has its replicas. Safe to retry.
    AddNode {
        /// Node number.
        #[arg(value_name = "NODE", value_parser = number())]
        node: u16,
        /// The node's peer address. Without it, the node must be in every node's cluster file.
        #[arg(long, value_name = "HOST:PORT")]
        peer: Option<String>,
        #[command(flatten)]
        mode: placement::Mode,
    },
    /// Remove a node, running or not, after moving its replicas to the others.
    ///
    /// Rejected if the remaining nodes would have no quorum. Safe to retry.
    RemoveNode {
        /// Node number.
        #[arg(value_name = "NODE", value_parser = number())]
        node: u16,
        #[command(flatten)]
        mode: placement::Mode,
    },
    #[command(flatten)]
    Placement(placement::Command),
    /// List the running changes of the cluster and backups, and what each waits for.
    Operations,
    /// Cancel a running add-node, replace-node, remove-node, drain, configure, grow or backup.
    Cancel(operations::CancelArgs),
    /// Confirm that this node's system clock is right after a long shutdown or a large jump.
    ///
    /// Cannot be undone: timestamps move forward on all nodes, and retention deletes what is too old by them.
    ConfirmClock,
    /// Show the cluster's feature level and what each node supports.
    Features,
    /// Finish a rolling upgrade by enabling the new features. Needs every node.
    ///
    /// Cannot be undone: the previous release no longer starts.
    Finalize,
    /// Grow the partition count by splitting partitions, while the cluster serves.
    ///
    /// Cannot be undone. The cluster continues if this command is interrupted; repeat it to watch again.
    Grow(super::grow::GrowArgs),
    /// Recover the partitions that lost their quorum for good, while the others keep serving.
    ///
    /// Cannot be undone, and can lose acknowledged writes. Reports what may be lost and asks first. Safe to
    /// retry.
    Recover(recover::RecoverArgs),
    /// Transfer leadership to a node: for about five seconds, or with --pin for good.
    TransferLeader {
        /// Only this partition: a number or `catalog` [default: all, and the catalog].
        #[arg(long, value_name = "P")]
        partition: Option<String>,
        /// Node number of the new leader.
        #[arg(long, value_name = "NODE", value_parser = number())]
        to: u16,
        /// Keep it there until `unpin`, whenever the node is healthy and not drained.
        #[arg(long)]
        pin: bool,
    },
    #[command(flatten)]
    Load(load::Command),
}

fn number() -> clap::builder::RangedI64ValueParser<u16> {
    clap::value_parser!(u16).range(1..)
}

impl ClusterCommand {
    pub(super) fn changes(&self) -> bool {
        !matches!(
            self,
            Self::Status | Self::Features | Self::Operations | Self::Placement(placement::Command::Placement)
        )
    }

    /// What to ask before a change that deletes replicas or cannot be undone.
    pub(super) async fn question(&self, client: &Client) -> Result<Option<String>> {
        Ok(match self {
            Self::RemoveNode { node, mode } => mode.removal_question(client, *node).await?,
            Self::Grow(args) => args.question(client).await?,
            Self::Finalize => {
                Some("Finalize the upgrade? The previous release will no longer start.".to_owned())
            }
            Self::ConfirmClock => {
                Some("Confirm this node's clock? Retention will delete what is too old by it.".to_owned())
            }
            _ => None,
        })
    }
}

pub(super) async fn answer(
    client: &Client,
    command: &ClusterCommand,
    json: bool,
    yes: bool,
) -> Result<String> {
    let change = match command {
        ClusterCommand::Status => return show_status(client, json).await,
        ClusterCommand::Operations => return operations::list(client, json).await,
        ClusterCommand::Cancel(args) => {
            return args
                .run(client, json, !yes && super::terminal::is_interactive())
                .await;
        }
        ClusterCommand::Features => return super::upgrade::features(client, json).await,
        ClusterCommand::Finalize => return super::upgrade::finalize(client, json).await,
        ClusterCommand::Grow(args) => return super::grow::run(client, args, json).await,
        ClusterCommand::Recover(args) => return args.run(client, json, yes).await,
        ClusterCommand::ConfirmClock => {
            let done = client.confirm_clock(client.status().await?.node).await?;
            return shown(json, &done, |done| {
                format!("{}\n", masked(done.note.as_deref().unwrap_or_default()))
            });
        }
        ClusterCommand::Placement(command) => return placement::run(client, command, json).await,
        ClusterCommand::Load(command) => return load::run(client, command, json).await,
        ClusterCommand::AddNode { node, peer, mode } if peer.is_some() || mode.uses_layout(client).await => {
            return mode
                .change(client, placement::request("add-node", *node, peer.as_ref()), json)
                .await;
        }
        ClusterCommand::RemoveNode { node, mode } if mode.uses_layout(client).await => {
            return mode
                .change(client, placement::request("remove-node", *node, None), json)
                .await;
        }
        ClusterCommand::AddNode { node, .. } => ClusterChange::AddNode(*node),
        ClusterCommand::RemoveNode { node, .. } => ClusterChange::RemoveNode(*node),
        ClusterCommand::TransferLeader { partition, to, pin } if *pin => {
            let patient = client.clone().with_answer_wait(ANSWER_WAIT);
            return load::pin(&patient, partition.clone(), *to, json).await;
        }
        ClusterCommand::TransferLeader { partition, to, .. } => {
            ClusterChange::TransferLeader(partition.clone(), *to)
        }
    };
    run_change(client, change, json).await
}

async fn show_status(client: &Client, json: bool) -> Result<String> {
    let cluster = client.cluster().await?;
    let mut report = shown(json, &cluster, status)?;
    if let Some(group) = cluster.groups.iter().find(|group| leader(group).is_none()) {
        return fail_after_printing(&report, &format!("partition {} is unavailable", group.partition));
    }
    // Asking a member that is down would delay the report, and a failure to ask must not spoil it.
    if !json
        && cluster.nodes.iter().all(|node| node.connected)
        && let Ok(features) = client.features().await
        && super::upgrade::is_finalize_due(&features)
    {
        let _ = writeln!(report, "\n{}", super::upgrade::FINALIZE_DUE);
    }
    Ok(report)
}

async fn run_change(client: &Client, change: ClusterChange, json: bool) -> Result<String> {
    // A node that hangs shows here, and not only after the hour that a change may take.
    let before = client.cluster().await?;
    let patient = client.clone().with_answer_wait(ANSWER_WAIT);
    let (mut done, repeated) = until_done(&patient, &change).await?;
    if repeated {
        add_earlier(&mut done, &change, &before);
    }
    let mut text = shown(json, &done, |done| changed(&change, done))?;
    if !json && !done.changed.is_empty() && !matches!(change, ClusterChange::TransferLeader(..)) {
        // The change is done, whatever becomes of this question.
        let after = client.cluster().await.ok();
        text.push_str(&after.as_ref().and_then(may_fail).unwrap_or_default());
    } else if !json && !done.changed.is_empty() {
        let _ = writeln!(io::stderr(), "leaders move back within seconds: --pin keeps them");
    }
    Ok(text)
}

/// The answer names what the last attempt changed: adds what the attempts before it did.
fn add_earlier(done: &mut ClusterChangeResponse, change: &ClusterChange, before: &ClusterResponse) {
    let changed = std::mem::take(&mut done.changed);
    let groups = before.groups.iter();
    let not_so = groups.filter(|group| changed.contains(&group.partition) || !is_so(group, change, before));
    done.changed = not_so.map(|group| group.partition.clone()).collect();
    if !done.changed.is_empty() {
        done.note = None;
    }
}

/// Whether nothing is left to do in the group.
fn is_so(group: &ClusterGroup, change: &ClusterChange, cluster: &ClusterResponse) -> bool {
    let mut members = group.members.iter();
    match change {
        ClusterChange::AddNode(node) => {
            members.any(|member| member.node == *node && member.voter && !is_old(member, &cluster.nodes))
        }
        ClusterChange::RemoveNode(node) => !members.any(|member| member.node == *node),
        ClusterChange::TransferLeader(only, node) => {
            only.as_ref().is_some_and(|only| *only != group.partition) || group.leader == Some(*node)
        }
    }
}

/// What the cluster survives now.
fn may_fail(cluster: &ClusterResponse) -> Option<String> {
    let voters = |group: &ClusterGroup| group.members.iter().filter(|member| member.voter).count();
    let fewest = cluster
        .groups
        .iter()
        .map(voters)
        .min()
        .filter(|voters| *voters > 0)?;
    Some(match (fewest, (fewest - 1) / 2) {
        (1, _) => "1 voter: tolerates no node failure\n".to_owned(),
        (voters, 0) => format!("{voters} voters: tolerates no node failure\n"),
        (voters, failing) => format!("{voters} voters: tolerates {failing} node failure(s)\n"),
    })
}

/// Repeats the change while the broker says that it only takes time, and tells whether it did. What is waited
/// for goes to standard error.
async fn until_done(client: &Client, change: &ClusterChange) -> Result<(ClusterChangeResponse, bool)> {
    let wait = match change {
        ClusterChange::AddNode(_) => ADD_WAIT,
        ClusterChange::RemoveNode(_) | ClusterChange::TransferLeader(..) => CHANGE_WAIT,
    };
    let deadline = Instant::now() + wait;
    let (mut told, mut repeated) = (String::new(), false);
    loop {
        match client.change_cluster(change).await {
            Err(ClientError::Refused(refusal)) if refusal.code == "retry" && Instant::now() < deadline => {
                if told != refusal.message {
                    // Nobody need listen.
                    let _ = writeln!(io::stderr(), "waiting: {}", masked(&refusal.message));
                    told = refusal.message;
                }
                repeated = true;
                tokio::time::sleep(REPEAT_PAUSE).await;
            }
            outcome => return Ok((outcome?, repeated)),
        }
    }
}

fn status(cluster: &ClusterResponse) -> String {
    let ClusterResponse {
        cluster: name,
        cluster_id,
        node,
        nodes,
        groups,
    } = cluster;
    let cluster_id = known_id(cluster_id);
    let mut text = format!("cluster {name} ({cluster_id}) as node {node} sees it\n\n");
    let asked = nodes.iter().find(|one| one.node == *node);
    let outside = asked.and_then(|asked| asked.trouble.as_ref());
    if let Some(trouble) = outside {
        let trouble = masked(trouble);
        let _ = writeln!(
            text,
            "this view is stale: try another node with --url. Node {node}: {trouble}\n"
        );
    }
    let mut table = Table::new(["NODE", "ADDRESS", "CONNECTED", "GENERATION", "LEADS", "VOTES IN"]);
    for node in nodes {
        let count =
            |counts: &dyn Fn(&ClusterGroup) -> bool| groups.iter().filter(|group| counts(group)).count();
        let votes = |group: &ClusterGroup| {
            let mut members = group.members.iter();
            members.any(|member| member.node == node.node && member.voter && !is_old(member, nodes))
        };
        table.row([
            node.node.to_string(),
            or_dash(node.address.as_ref()),
            if node.connected { "yes" } else { "no" }.to_owned(),
            or_dash(node.generation.as_ref()),
            count(&|group| leader(group) == Some(node.node)).to_string(),
            format!("{} of {}", count(&votes), groups.len()),
        ]);
    }
    let _ = write!(text, "{table}");
    let others = nodes.iter().filter(|one| one.node != *node);
    for (node, trouble) in others.filter_map(|node| Some((node.node, node.trouble.as_ref()?))) {
        let _ = writeln!(text, "node {node}: {}", masked(trouble));
    }
    text = text + "\n" + &members(groups, nodes);
    let troubles = groups.iter().filter_map(|group| group.trouble.as_ref());
    for trouble in troubles.filter(|_| outside.is_none()) {
        let _ = writeln!(text, "{}", masked(trouble));
    }
    text
}

/// Whether the member is data that the node no longer has: another generation runs there now.
fn is_old(member: &ClusterMember, nodes: &[ClusterNode]) -> bool {
    let mut nodes = nodes.iter();
    let node = nodes.find(|node| node.node == member.node);
    let now = node.and_then(|node| node.generation.as_ref());
    now.is_some_and(|now| *now != member.generation)
}

/// Who leads a group that does its work: the leader of another may be the last one that was heard of.
fn leader(group: &ClusterGroup) -> Option<u16> {
    group.leader.filter(|_| group.trouble.is_none())
}

fn members(groups: &[ClusterGroup], nodes: &[ClusterNode]) -> String {
    let mut table = Table::new(["PARTITION", "TERM", "LEADER", "REPLICAS"]);
    for group in groups {
        let members = group.members.iter();
        let members: Vec<String> = members
            .map(|one| member(one, is_old(one, nodes), group.leader.is_some()))
            .collect();
        table.whole_row([
            group.partition.clone(),
            group.term.to_string(),
            or_dash(leader(group).as_ref()),
            members.join(", "),
        ]);
    }
    table.to_string()
}

/// Such as `1 at 512`, `3 at 17 (learner)`, `2 at ?` when the leader hears nothing of it, or `2 (lost data)`.
fn member(member: &ClusterMember, old: bool, led: bool) -> String {
    let mut text = member.node.to_string();
    match member.matched {
        Some(matched) => drop(write!(text, " at {matched}")),
        None if led && !old => text.push_str(" at ?"),
        None => {}
    }
    if old {
        text.push_str(" (lost data)");
    } else if !member.voter {
        text.push_str(" (learner)");
    }
    text
}

fn changed(change: &ClusterChange, done: &ClusterChangeResponse) -> String {
    if done.changed.is_empty() {
        let note = done.note.as_deref().unwrap_or("already done");
        return format!("nothing to do: {}\n", masked(note));
    }
    let what = match change {
        ClusterChange::AddNode(node) => format!("node {node} is now a voter in"),
        ClusterChange::RemoveNode(node) => format!("node {node} is no longer in"),
        ClusterChange::TransferLeader(_, node) => format!("node {node} now also leads"),
    };
    format!("{what}: {}\n", done.changed.join(", "))
}

fn or_dash(value: Option<&impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), ToString::to_string)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster() -> ClusterResponse {
        let member = |node, voter, matched| ClusterMember {
            node,
            generation: format!("{node:012x}"),
            voter,
            matched,
        };
        let lost = |node| ClusterMember {
            generation: "0000000000ff".to_owned(),
            ..member(node, true, None)
        };
        let group = |partition: &str, leader, members| ClusterGroup {
            partition: partition.to_owned(),
            term: 3,
            leader,
            trouble: leader
                .is_none()
                .then(|| format!("partition {partition} has no leader")),
            members,
        };
        let node = |node, connected| ClusterNode {
            node,
            address: (node < 3).then(|| format!("127.0.0.1:763{node}")),
            connected,
            generation: connected.then(|| format!("{node:012x}")),
            trouble: (!connected).then(|| "cannot be reached".to_owned()),
        };
        ClusterResponse {
            cluster: "three".to_owned(),
            cluster_id: "00ab".to_owned(),
            node: 1,
            nodes: vec![node(1, true), node(2, true), node(3, false)],
            groups: vec![
                group(
                    "catalog",
                    Some(1),
                    vec![
                        member(1, true, Some(9)),
                        member(2, true, Some(8)),
                        member(3, false, None),
                    ],
                ),
                group(
                    "0",
                    None,
                    vec![member(1, true, None), lost(2), member(2, false, Some(4))],
                ),
            ],
        }
    }

    #[test]
    fn status_shows_nodes_and_replicas() {
        let text = status(&cluster());
        let wanted = "\
cluster three (00ab) as node 1 sees it

NODE  ADDRESS         CONNECTED  GENERATION    LEADS  VOTES IN
1     127.0.0.1:7631  yes        000000000001  1      2 of 2
2     127.0.0.1:7632  yes        000000000002  0      1 of 2
3     -               no         -             0      0 of 2
node 3: cannot be reached

PARTITION  TERM  LEADER  REPLICAS
catalog    3     1       1 at 9, 2 at 8, 3 at ? (learner)
0          3     -       1, 2 (lost data), 2 at 4 (learner)
partition 0 has no leader
";
        assert_eq!(text, wanted);
    }

    #[test]
    fn leader_without_a_quorum_leads_nothing() {
        let mut cluster = cluster();
        cluster.groups[0].trouble = Some("partition catalog has no quorum".to_owned());
        let text = status(&cluster);
        assert!(text.contains("000000000001  0      2 of 2\n"), "{text}");
        assert!(text.contains("catalog    3     -  "), "{text}");
    }

    #[test]
    fn many_replicas_are_shown_whole() {
        let mut cluster = cluster();
        cluster.cluster_id = "0000000000000000".to_owned();
        let one = cluster.groups[0].members[0].clone();
        cluster.groups[0].members = vec![one; 20];
        let text = status(&cluster);
        assert_eq!(text.matches("1 at 9").count(), 20);
        assert!(
            text.starts_with("cluster three (no id yet: not bootstrapped, or this node has not joined) as")
        );
    }

    #[test]
    fn repeated_change_names_all_groups_that_it_changed() {
        let check = |change, last: &[&str], wanted: &[&str]| {
            let mut done = ClusterChangeResponse {
                changed: last.iter().map(ToString::to_string).collect(),
                note: None,
            };
            add_earlier(&mut done, &change, &cluster());
            assert_eq!(done.changed, wanted, "{change:?}");
        };
        check(ClusterChange::AddNode(3), &["catalog"], &["catalog", "0"]);
        check(ClusterChange::AddNode(2), &[], &["0"]);
        check(ClusterChange::RemoveNode(3), &["catalog"], &["catalog"]);
        check(ClusterChange::TransferLeader(None, 1), &[], &["0"]);
        check(
            ClusterChange::TransferLeader(Some("catalog".to_owned()), 1),
            &[],
            &[],
        );
    }

    #[test]
    fn what_may_fail_is_told() {
        let check = |voters: u16, wanted: &str| {
            let mut cluster = cluster();
            let one = cluster.groups[0].members[0].clone();
            for group in &mut cluster.groups {
                group.members = vec![one.clone(); usize::from(voters)];
            }
            assert_eq!(may_fail(&cluster).unwrap_or_default(), wanted);
        };
        check(0, "");
        check(1, "1 voter: tolerates no node failure\n");
        check(2, "2 voters: tolerates no node failure\n");
        check(5, "5 voters: tolerates 2 node failure(s)\n");
    }

    #[test]
    fn changes_are_told() {
        let check = |change, groups: &[&str], wanted: &str| {
            let done = ClusterChangeResponse {
                changed: groups.iter().map(ToString::to_string).collect(),
                note: groups.is_empty().then(|| "it was so\u{7}".to_owned()),
            };
            assert_eq!(changed(&change, &done), wanted);
        };
        check(
            ClusterChange::AddNode(3),
            &["0", "1"],
            "node 3 is now a voter in: 0, 1\n",
        );
        check(ClusterChange::AddNode(3), &[], "nothing to do: it was so�\n");
        check(
            ClusterChange::RemoveNode(3),
            &["catalog"],
            "node 3 is no longer in: catalog\n",
        );
    }
}
