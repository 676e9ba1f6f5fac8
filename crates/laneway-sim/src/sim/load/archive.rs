//! The archive under faults. The store breaks while leaders change and partitions split, and then a standby
//! is promoted: after a hand-over on even seeds, and without one on odd seeds. At the end, listed times are
//! restored and compared with what the clients were told. Some seeds first fill and drain the nodes' memory,
//! and are promoted while it is full again.

mod ledger;
mod pressure;
mod store;

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use futures_util::future::{join, join_all, join3};
use laneway_archive::{Appended, Body, Chain};
use laneway_core::time::WallTime;
use laneway_node::backup::HandOverError;
use laneway_node::backup::archive::Fence;
use laneway_node::{Node, RequestError};
use rand::Rng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use self::ledger::Ledger;
pub(in crate::sim) use self::store::Bucket;
use super::client::{Client, SimBroker};
use super::now_us;
use super::overlap::{hold_down, until};
use crate::sim::clock::EPOCH_US;

/// For a step that may have to wait for the faults to end.
const STEP_MAX: Duration = Duration::from_secs(120);

/// Random times that are restored, besides the ends of each range.
const RANDOM_TIMES: usize = 4;

/// The id that the promoted standby takes.
const NEW_CLUSTER: u64 = 1;

pub(super) async fn run(
    bucket: &Bucket,
    connect: &impl Fn() -> Client,
    loaded: &Cell<bool>,
) -> Result<(), String> {
    let (mut client, ledger, chain) = (connect(), Ledger::default(), bucket.chain());
    let shared = Rc::clone(&client.broker.shared);
    ledger::prepare(&mut client).await?;
    if bucket.fills_memory {
        pressure::prepare(&mut client).await?;
    }
    until("the first base", STEP_MAX, async || {
        chain.plan(None).await.map_err(|error| error.to_string())
    })
    .await?;
    loaded.set(true);
    let writers = join_all((0..ledger::WRITERS).map(|writer| ledger.write(writer, connect())));
    let disturbances = join3(
        bucket.disturb(connect()),
        grow(connect().broker, bucket.duration),
        ledger.churn(connect()),
    );
    let operator = async {
        let ended = Box::pin(async {
            if bucket.fills_memory {
                pressure::run(connect).await?;
            } else {
                sleep(bucket.duration * 2 / 3).await;
            }
            end_cluster(bucket, &ledger, &mut client.broker).await
        })
        .await;
        ledger.stop();
        ended
    };
    let (ended, _) = join(operator, join(writers, disturbances)).await;
    ended?;
    let ranges = chain.index().await.map_err(|error| error.to_string())?.ranges();
    let mut times: Vec<_> = ranges.iter().flat_map(|range| [range.from, range.to]).collect();
    for _ in 0..RANDOM_TIMES {
        let range = ranges
            .choose(&mut client.rng)
            .ok_or("the archive lists nothing")?;
        times.push(WallTime(client.rng.random_range(range.from.0..=range.to.0)));
    }
    ranges.iter().skip(1).for_each(|_| shared.count("archive gap"));
    for at in times {
        let time = chain
            .plan(Some(at))
            .await
            .map_err(|error| error.to_string())?
            .time;
        Box::pin(ledger.check(&shared, &chain, Some(at), time.0.saturating_sub(EPOCH_US))).await?;
        shared.count("restore to a time");
    }
    if bucket.hands_over {
        let checked = Box::pin(ledger.check(&shared, &chain, None, u64::MAX)).await;
        checked.map_err(|why| format!("after a hand-over, {why}"))?;
    }
    Ok(())
}

/// Asks for two splits early enough for them to overlap the faults.
async fn grow(mut client: SimBroker, duration: Duration) {
    let initial = client.shared.machines[0].partitions;
    for target in [initial + 1, initial + 2] {
        sleep(duration / 5).await;
        let grown = ask(&mut client, async move |node| {
            Ok(node.growth().grow(target, false).await.is_ok())
        })
        .await;
        if grown == Ok(true) {
            client.shared.count("split");
        }
    }
}

async fn end_cluster(bucket: &Bucket, ledger: &Ledger, client: &mut SimBroker) -> Result<(), String> {
    let shared = Rc::clone(&client.shared);
    if bucket.hands_over {
        hand_over(client).await?;
        until("a resume", STEP_MAX, async || change_fence(client, false).await).await?;
        let resumed = now_us();
        let served = async || {
            if bucket.fills_memory {
                return pressure::serves_consumers(client).await;
            }
            ledger
                .acknowledged_since(resumed)
                .map(drop)
                .ok_or_else(|| "no write succeeds".to_owned())
        };
        until("serving after a resume", STEP_MAX, served).await?;
        hand_over(client).await?;
    }
    let handed_over = bucket.hands_over.then(now_us);
    until("the promotion", STEP_MAX, async || promote(&bucket.chain()).await).await?;
    shared.count("promotion");
    shared.healed().await;
    await_fence(client, "the fence").await?;
    let fenced = handed_over.unwrap_or_else(now_us);
    let resume = async |node: Node| {
        Ok(matches!(
            node.archive().resume().await,
            Err(HandOverError::Superseded)
        ))
    };
    until("rejecting a resume", STEP_MAX, async || {
        let is_rejected = ask(client, resume).await?;
        is_rejected
            .then_some(())
            .ok_or_else(|| "it is not rejected".to_owned())
    })
    .await?;
    // The fence must outlast a restart, also if the archive cannot be read then.
    sleep(Duration::from_secs(5)).await;
    bucket.cut_off();
    drop(join_all(shared.machines.iter().map(|machine| hold_down(machine))).await);
    sleep(Duration::from_secs(8)).await;
    // A full cluster rejects the ledger's writes anyway, so they alone would not show that it forgot the
    // fence.
    if bucket.fills_memory {
        await_fence(client, "the fence after a restart").await?;
    }
    match ledger.acknowledged_since(fenced) {
        Some(id) => Err(format!(
            "the old cluster acknowledged {id}, which was sent after it was fenced"
        )),
        None => Ok(()),
    }
}

/// Waits until every node is superseded.
async fn await_fence(client: &mut SimBroker, what: &str) -> Result<(), String> {
    for node in client.nodes() {
        let is_superseded = async || {
            let fence = client
                .at_node(node, async |node| Ok(node.archive().fence()))
                .await;
            matches!(fence, Some(Ok(Some(Fence::Superseded))))
                .then_some(())
                .ok_or_else(|| format!("node {node} is not superseded: {fence:?}"))
        };
        until(what, Duration::from_secs(40), is_superseded).await?;
    }
    Ok(())
}

async fn hand_over(client: &mut SimBroker) -> Result<(), String> {
    until("a hand-over", STEP_MAX, async || change_fence(client, true).await).await?;
    client.shared.count("hand-over");
    Ok(())
}

/// Waits for the response however long it takes, so that no request takes effect after the next one.
async fn change_fence(client: &mut SimBroker, hands_over: bool) -> Result<(), String> {
    let changed = ask(client, async move |node| {
        Ok(match hands_over {
            true => node.archive().hand_over().await,
            false => node.archive().resume().await,
        })
    });
    changed.await?.map_err(|error| error.to_string())
}

/// Writes what a standby writes when it is promoted.
async fn promote(chain: &Chain) -> Result<(), String> {
    let mut head = chain.head().await.map_err(|error| error.to_string())?;
    let ends = head.owner().ok_or("the archive is empty")?;
    let (now, promotion) = (WallTime(EPOCH_US + now_us()), Body::Promotion { ends });
    match chain.append(&mut head, NEW_CLUSTER, now, promotion).await {
        Ok(Appended::Won) => Ok(()),
        other => Err(format!("{other:?}")),
    }
}

/// Sends an operator's request to any node, and waits until that responds or goes down.
async fn ask<T: 'static>(
    client: &mut SimBroker,
    work: impl AsyncFnOnce(Node) -> Result<T, RequestError> + 'static,
) -> Result<T, String> {
    let machine = client
        .shared
        .machines
        .choose(&mut client.rng)
        .expect("there are nodes");
    let (done, response) = tokio::sync::oneshot::channel();
    machine.ask(Box::new(move |node| {
        Box::pin(async move { drop(done.send(work(node).await)) })
    }));
    let response = response
        .await
        .map_err(|_| format!("node {} is down", machine.node))?;
    response.map_err(|error| error.to_string())
}
