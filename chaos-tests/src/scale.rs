//! Scales a cluster out and in again, or upgrades it, while lane queues, message queues, webhooks and tyo-mq
//! are under load.

mod ledger;
mod operator;
mod tyo;
mod upgrade;
mod webhook;

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Error, ensure};
use laneway_rig::free_port;
use laneway_sim::workload::messages::{Scenario, Size};
use laneway_sim::workload::{Forwards, GroupPlan, QueuePlan};

use self::operator::Operator;
use crate::cluster::nodes::Nodes;
use crate::cluster::{DEADLINE, READY_MAX, replicas};
use crate::judge::judge;
use crate::server::Settings;
use crate::stats::say;
use crate::workload::leftovers::await_no_long_polls;
use crate::workload::setup::Fleet;

const NODES: u16 = 6;
const FOUNDERS: [u16; 3] = [1, 2, 3];
const WARM_UP: Duration = Duration::from_secs(5);
const DRAIN_FAILURES_MAX: u32 = 50;

const LOAD: &[QueuePlan] = &[
    QueuePlan {
        name: "orders",
        lanes: 32,
        retry_limit: 1,
        producers: 1,
        groups: &[GroupPlan {
            name: "workers",
            fails: true,
            consumers: 4,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "accounts",
        lanes: 16,
        producers: 1,
        groups: &[GroupPlan {
            name: "couriers",
            consumers: 2,
            forwards: Some(Forwards {
                queue: "postings",
                lanes: 16,
            }),
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
    QueuePlan {
        name: "postings",
        lanes: 16,
        groups: &[GroupPlan {
            name: "readers",
            auto_ack_percent: 30,
            consumers: 1,
            ..GroupPlan::BASE
        }],
        ..QueuePlan::BASE
    },
];

const MESSAGES: Size = Size {
    messages: 150,
    poison: 3,
    groups: 30,
    consumers: 3,
    redrive_rate: 20,
    // The older binary of a full stop may have no sticky keys.
    sticky_percent: 0,
};

/// What the operator does under load.
#[derive(Clone, Copy, Debug)]
pub enum Change<'a> {
    /// Scales out and in. An `older` binary serves the first seconds, and is replaced in a full stop.
    Scale { older: Option<&'a Path> },
    /// Upgrades from `older` one node at a time, rolls back, and upgrades again.
    Upgrade { older: &'a Path },
}

/// Runs in the empty folder `dir`. Returns whether the history passed.
pub async fn run(
    binary: &Path,
    change: Change<'_>,
    settings: Settings,
    seed: u64,
    dir: &Path,
) -> anyhow::Result<bool> {
    let mut nodes = match change {
        Change::Scale { older } => Nodes::new(dir, older.unwrap_or(binary), NODES, settings)?,
        Change::Upgrade { older } => Nodes::new(dir, older, 3, settings)?,
    };
    if let Change::Scale { older: None } = change {
        nodes.keep_journals();
    }
    let tyo_addresses = configure(&mut nodes)?;
    start_founders(&mut nodes).await?;
    let mut fleet = Fleet::new(dir, nodes.addresses(), seed, DEADLINE, LOAD, &[])?;
    fleet.prepare().await?;
    fleet.start_load();
    tokio::time::sleep(WARM_UP).await;
    if let Change::Scale { older: Some(_) } = change {
        nodes.kill(&FOUNDERS)?;
        for node in nodes.all() {
            binary.clone_into(&mut nodes.options_mut(node)?.binary);
        }
        start_founders(&mut nodes).await?;
        say(format_args!("upgraded from the older binary"));
    }

    let (shared, done, webhook_client) = (Arc::clone(&fleet.shared), Cell::new(false), fleet.client());
    let operations = async {
        let operator = Operator::new(&mut nodes, &shared.recorder, seed);
        match change {
            Change::Scale { .. } => operator.run().await?,
            Change::Upgrade { older } => operator.upgrade(older, binary).await?,
        }
        done.set(true);
        Ok(())
    };
    tokio::try_join!(
        operations,
        message_queues(&mut fleet, &done),
        webhook::run(webhook_client.broker, &done),
        tyo::run(&tyo_addresses, &done)
    )?;

    fleet.end_load().await?;
    let running = nodes.lively();
    // The tyo-mq client has gone without a goodbye, so its long polls end when its session times out.
    for &node in &running {
        await_no_long_polls(&mut fleet.client_at(node).broker).await?;
    }
    fleet.drain(&running, DRAIN_FAILURES_MAX).await?;
    replicas::converge_on(&nodes, &shared.recorder, running.len())
        .await
        .map_err(Error::msg)?;
    say(format_args!("PASS the replicas agree"));
    nodes
        .take_journals_of(&running, operator::PARTITIONS, dir)
        .await?;
    nodes.kill(&running)?;
    let breaches = shared.recorder.finish().context("history")?;
    let judgement = judge(shared.recorder.path())?;
    judgement.print();
    for line in nodes.bad_log_lines(5).1 {
        say(format_args!("LOG {line}"));
    }
    ensure!(breaches.is_empty(), "breaches of the contract: {breaches:?}");
    ensure!(nodes.panics() == 0, "a node panicked");
    Ok(judgement.passed())
}

/// No cluster file lists a node that joins later. Returns the tyo-mq addresses.
fn configure(nodes: &mut Nodes) -> anyhow::Result<Vec<String>> {
    let mut addresses = Vec::new();
    for node in nodes.all() {
        let (options, tyo) = (nodes.options_mut(node)?, format!("127.0.0.1:{}", free_port()?));
        let member = options.member.as_mut().context("the node has no peers")?;
        member.peers = member.peers[..FOUNDERS.len().max(node.into())].into();
        options.environment = vec![
            ("LANEWAY_TYO_LISTEN".to_owned(), tyo.clone()),
            ("LANEWAY_WEBHOOKS_ALLOW".to_owned(), "127.0.0.1".to_owned()),
        ];
        addresses.push(tyo);
    }
    Ok(addresses)
}

async fn start_founders(nodes: &mut Nodes) -> anyhow::Result<()> {
    FOUNDERS.into_iter().try_for_each(|node| nodes.start(node))?;
    nodes.ready_all(READY_MAX).await.map(drop)
}

async fn message_queues(fleet: &mut Fleet, done: &Cell<bool>) -> anyhow::Result<()> {
    for scenario in Scenario::ALL.into_iter().cycle().take_while(|_| !done.get()) {
        let summary = scenario
            .run(MESSAGES, || fleet.client())
            .await
            .map_err(Error::msg)
            .context(scenario.name())?;
        say(format_args!(
            "PASS {}: {} deliveries",
            scenario.name(),
            summary.deliveries
        ));
    }
    Ok(())
}
