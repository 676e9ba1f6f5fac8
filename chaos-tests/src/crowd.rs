//! Very many of everything: pops that wait, queues with their lanes, and one lane that holds more than all
//! others together.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use laneway_rig::WAIT_MAX;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::api::{PopAnswer, PopQuery, PushBody};
use crate::http::{Call, Connection};
use crate::peer::Peer;
use crate::server::{Server, ServerOptions, Settings};
use crate::stats::{Latencies, millis, say};

const GROUP: &str = "crowd";

/// Time for leadership to spread over the nodes.
const SPREAD_PAUSE: Duration = Duration::from_secs(5);

/// How long idle nodes are watched.
const IDLE_SPAN: Duration = Duration::from_secs(10);

/// Longest wait for a message that somebody waits for.
const DELIVERY_MAX: Duration = Duration::from_secs(10);

/// Longest wait of one pop, by the contract.
const WAIT_MS: u64 = 60_000;

/// Answers measured of each listing.
const LISTINGS: usize = 5;

/// Messages of one push that fills queues.
const BATCH: usize = 1000;

/// What to run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The `laneway` binary.
    pub binary: PathBuf,
    /// How many nodes.
    pub nodes: u16,
    /// Pops that wait.
    pub pops: usize,
    /// Queues.
    pub queues: usize,
    /// Lanes of each queue.
    pub lanes: usize,
    /// Messages of the one large lane; a hundredth as many lanes have one message each.
    pub large: usize,
    /// Data and logs go here; it must be empty.
    pub dir: PathBuf,
}

/// Measures one after the other, each with nodes of its own. True: what must hold whatever the machine,
/// holds.
pub async fn run(options: &Options) -> anyhow::Result<bool> {
    let waiting = with_nodes(options, "waiting", waiting_pops).await?;
    with_nodes(options, "wide", many_queues).await?;
    let fair = with_nodes(options, "fair", one_large_lane).await?;
    Ok(waiting && fair)
}

async fn with_nodes<T>(
    options: &Options,
    name: &str,
    measure: impl AsyncFnOnce(&Options, &[Server]) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let dir = options.dir.join(name);
    std::fs::create_dir_all(&dir)?;
    let mut servers = start_servers(&options.binary, options.nodes, &dir).await?;
    let measured = measure(options, &servers)
        .await
        .with_context(|| name.to_owned())?;
    servers.iter_mut().try_for_each(|server| server.process.kill())?;
    Ok(measured)
}

/// Starts one broker, or nodes whose leaderships are spread.
async fn start_servers(binary: &Path, nodes: u16, dir: &Path) -> anyhow::Result<Vec<Server>> {
    let each = match nodes {
        1 => vec![ServerOptions::under(dir, binary.to_owned())?],
        nodes => ServerOptions::cluster(dir, binary, nodes, Settings::Default)?,
    };
    let mut servers: Vec<Server> = each.iter().map(Server::start).collect::<Result<_, _>>()?;
    for server in &mut servers {
        server.ready(WAIT_MAX).await?;
    }
    if nodes > 1 {
        sleep(SPREAD_PAUSE).await;
    }
    Ok(servers)
}

fn queue(number: usize) -> String {
    format!("crowd-{number}")
}

/// What idle nodes cost while very many pops wait, and how soon a message is in the hands of one of them.
async fn waiting_pops(options: &Options, servers: &[Server]) -> anyhow::Result<bool> {
    let (delivered, mut deliveries) = mpsc::unbounded_channel();
    let mut pops = JoinSet::new();
    for number in 0..options.pops {
        let node = servers[number % servers.len()].authority();
        pops.spawn(wait_for_ever(node, number % options.queues, delivered.clone()));
    }
    let started = Instant::now();
    while parked(servers).await? < options.pops as u64 {
        ensure!(
            started.elapsed() < DELIVERY_MAX * 6,
            "the pops are not all waiting"
        );
        sleep(Duration::from_millis(100)).await;
    }
    let all_parked = started.elapsed();
    // What follows the arrival of the last ones is no idling.
    sleep(Duration::from_secs(2)).await;
    let before = usage(servers)?;
    sleep(IDLE_SPAN).await;
    let cores: Vec<f64> = usage(servers)?
        .iter()
        .zip(before)
        .map(|(after, before)| (after - before) / IDLE_SPAN.as_secs_f64())
        .collect();

    let mut latencies = Latencies::default();
    let mut alone = true;
    let mut producer = Peer::new(&servers[0].authority());
    for round in 0..300 {
        let number = round * 7 % options.queues;
        let mut body = PushBody::default();
        body.item(&queue(number), &format!("lane-{round}"), None, "1");
        let pushed = Instant::now();
        producer.push(body).await?;
        let received = timeout(DELIVERY_MAX, deliveries.recv()).await;
        let (queue, at): (usize, Instant) = received
            .context("nobody got the message")?
            .context("no pop is left")?;
        alone &= queue == number;
        latencies.add(at.saturating_duration_since(pushed));
    }
    alone &= timeout(Duration::from_millis(500), deliveries.recv())
        .await
        .is_err();
    say(format_args!(
        "{} waiting pops on {} queues, parked within {:.1} s: idle nodes use {cores:.3?} cores; from push to delivery p50 {:.2} ms, p99 {:.2} ms, worst {:.2} ms; each message woke one pop: {alone}",
        options.pops,
        options.queues,
        all_parked.as_secs_f64(),
        millis(latencies.percentile(500)),
        millis(latencies.percentile(990)),
        millis(latencies.percentile(1000)),
    ));
    Ok(alone)
}

/// Pops one queue again and again and tells when it gets something.
async fn wait_for_ever(
    node: Arc<str>,
    number: usize,
    delivered: mpsc::UnboundedSender<(usize, Instant)>,
) -> anyhow::Result<()> {
    let queue = queue(number);
    let query = PopQuery {
        queue: &queue,
        lane: None,
        group: Some(GROUP),
        mode: Some("all"),
        batch: 1,
        lanes_max: 1,
        wait_ms: Some(WAIT_MS),
        lease_seconds: None,
        auto_ack: true,
    };
    let path = query.path();
    let mut connection = Connection::new(node);
    loop {
        let wait = Duration::from_millis(WAIT_MS) + DELIVERY_MAX;
        let Ok(answer) = connection.call(Call::get(&path, wait)).await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        if answer.status == 200 && delivered.send((number, Instant::now())).is_err() {
            return Ok(());
        }
    }
}

async fn parked(servers: &[Server]) -> anyhow::Result<u64> {
    let mut sum = 0;
    for server in servers {
        let metrics = Peer::new(&server.authority()).get_json("/metrics").await?;
        sum += metrics["parkedPops"]
            .as_u64()
            .context("/metrics shows no parkedPops")?;
    }
    Ok(sum)
}

fn usage(servers: &[Server]) -> anyhow::Result<Vec<f64>> {
    let seconds = |server: &Server| Ok(server.usage()?.cpu_seconds);
    servers.iter().map(seconds).collect()
}

/// How long listings take of very many queues and lanes.
async fn many_queues(options: &Options, servers: &[Server]) -> anyhow::Result<()> {
    let lanes = (0..options.queues).flat_map(|number| (0..options.lanes).map(move |lane| (number, lane)));
    let items = lanes.map(|(number, lane)| (queue(number), format!("lane-{lane}")));
    fill(&servers[0], items).await?;
    let mut consumer = Peer::new(&servers[0].authority());
    for number in 0..options.queues {
        let queue = queue(number);
        consumer.pop(&query_of(&queue, 1, 1)).await?;
    }
    for path in [
        "/api/v1/resources/queues",
        "/metrics",
        "/metrics/prometheus",
        "/metrics/detailed",
    ] {
        let (mut times, mut bytes) = (Latencies::default(), 0);
        for _ in 0..LISTINGS {
            let asked = Instant::now();
            let answer = consumer.call(Call::get(path, DELIVERY_MAX * 6)).await?;
            ensure!(answer.status == 200, "{path}: {}", answer.brief());
            times.add(asked.elapsed());
            bytes = answer.body.len();
        }
        say(format_args!(
            "{path} of {} queues with {} lanes each: {:.0} ms (median of {LISTINGS}), worst {:.0} ms, {} KiB",
            options.queues,
            options.lanes,
            millis(times.percentile(500)),
            millis(times.percentile(1000)),
            bytes >> 10
        ));
    }
    Ok(())
}

/// How many messages are delivered until every small lane beside a large one has been served.
async fn one_large_lane(options: &Options, servers: &[Server]) -> anyhow::Result<bool> {
    let small = options.large / 100;
    let large = (0..options.large).map(|_| (queue(0), "large".to_owned()));
    fill(&servers[0], large).await?;
    fill(
        &servers[0],
        (0..small).map(|lane| (queue(0), format!("small-{lane}"))),
    )
    .await?;
    let mut consumer = Peer::new(&servers[0].authority());
    let (mut served, mut deliveries) = (BTreeSet::new(), 0);
    let queue = queue(0);
    while served.len() < small && deliveries < options.large {
        let popped: PopAnswer = consumer.pop(&query_of(&queue, 100, 64)).await?;
        ensure!(
            !popped.messages.is_empty(),
            "nothing is left before all lanes were served"
        );
        deliveries += popped.messages.len();
        let lanes = popped.messages.into_iter().map(|message| message.partition);
        served.extend(lanes.filter(|lane| lane != "large"));
    }
    say(format_args!(
        "one lane with {} messages beside {small} with one each: all of those were served within {deliveries} deliveries",
        options.large
    ));
    Ok(served.len() == small && deliveries <= 2 * small)
}

fn query_of(queue: &str, batch: u32, lanes_max: u32) -> PopQuery<'_> {
    PopQuery {
        queue,
        lane: None,
        group: Some(GROUP),
        mode: Some("all"),
        batch,
        lanes_max,
        wait_ms: None,
        lease_seconds: None,
        auto_ack: true,
    }
}

/// Pushes a message to each (queue, lane).
async fn fill(server: &Server, items: impl Iterator<Item = (String, String)>) -> anyhow::Result<()> {
    let mut producer = Peer::new(&server.authority());
    let mut body = PushBody::default();
    for (queue, lane) in items {
        body.item(&queue, &lane, None, "1");
        if body.items() == BATCH {
            producer.push(std::mem::take(&mut body)).await?;
        }
    }
    producer.push(body).await
}
