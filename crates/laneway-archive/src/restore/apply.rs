//! Brings a base and points from the archive into a [`Follower`]. Restores and standbys share this.

use std::io;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use laneway_core::ids::PartitionId;
use laneway_node::backup::{BackupError, OfflineError};
use laneway_node::internal::follower::{Follower, Progress, Unpacked, Unpacker, WalEntry};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::RestoreError;
use crate::{Chain, Error, Plan, Position};

/// Entries that are appended with one sync. An entry counts at least [`ENTRY_BYTES_MIN`].
const BATCH_BYTES: usize = 8 << 20;
const ENTRY_BYTES_MIN: usize = 128;

/// Batches that are downloaded ahead.
const PREFETCH: usize = 2;

/// Unpacks the base of `plan`. It fails soon after `cancel` resolves.
pub(crate) async fn unpack(
    chain: &Chain,
    plan: &Plan,
    unpacker: Unpacker,
    cancel: impl Future<Output: Send> + Send,
) -> Result<Unpacked, RestoreError> {
    let chunks = stream::try_unfold(chain.reader(&plan.base.data), async |mut reader| {
        let chunk = reader.next().await.map_err(io::Error::other)?;
        Ok(chunk.map(|chunk| (chunk, reader)))
    });
    let unpacked = unpacker.unpack(chunks.take_until(cancel).boxed()).await;
    unpacked.map_err(|error| {
        let cause = match &error {
            OfflineError::Backup(BackupError::Io(error)) => {
                error.get_ref().and_then(|cause| cause.downcast_ref())
            }
            _ => None,
        };
        cause
            .cloned()
            .map_or(RestoreError::Node(error), RestoreError::Archive)
    })
}

pub(crate) async fn adopt(follower: &mut Follower, plan: &Plan, base: Unpacked) -> Result<(), RestoreError> {
    Ok(follower.adopt(base, plan.start.series, plan.start.number).await?)
}

/// Applies the points up to record `last`, and returns whether it has applied them all.
///
/// It starts no point after `time_max`, and stops at once if `interrupt` resolves. Either leaves the follower at a whole point.
pub(crate) async fn apply_points(
    chain: &Chain,
    follower: &mut Follower,
    last: u64,
    time_max: Duration,
    interrupt: impl Future<Output = ()>,
) -> Result<bool, RestoreError> {
    let Some(start) = follower.progress().map(position) else {
        return Ok(false);
    };
    let (sender, mut steps) = mpsc::channel(PREFETCH);
    let (chain, started) = (chain.clone(), Instant::now());
    // Dropping the set ends the download.
    let mut downloads = JoinSet::new();
    downloads.spawn(async move {
        let end = download(&chain, start, last, &sender).await;
        drop(sender.send(Step::End(end)).await);
    });
    let mut interrupt = std::pin::pin!(interrupt);
    loop {
        let step = tokio::select! {
            biased;
            () = &mut interrupt => return Ok(false),
            step = steps.recv() => step,
        };
        match step.ok_or_else(|| OfflineError::from(io::Error::other("the download has failed")))? {
            Step::Entries(batches) => follower.append(batches).await?,
            Step::Commit(point) => {
                let partitions = (0..).map(PartitionId).take(point.indexes.len().saturating_sub(1));
                let groups = partitions.chain([PartitionId::CATALOG]);
                follower
                    .commit(point.number, point.time, groups.zip(point.indexes).collect())
                    .await?;
                if started.elapsed() >= time_max {
                    return Ok(point.number >= last);
                }
            }
            Step::End(end) => return Ok(end.map(|()| true)?),
        }
    }
}

fn position(progress: &Progress) -> Position {
    Position {
        number: progress.record,
        series: progress.series,
        indexes: progress.last_indexes.iter().map(|(_, index)| *index).collect(),
        time: progress.at,
    }
}

enum Step {
    Entries(Vec<(PartitionId, Vec<WalEntry>)>),
    /// All entries of this point have come, and were checked.
    Commit(Position),
    End(Result<(), Error>),
}

/// Sending fails only when this is about to be aborted.
async fn download(
    chain: &Chain,
    start: Position,
    last: u64,
    steps: &mpsc::Sender<Step>,
) -> Result<(), Error> {
    let mut points = chain.points(start);
    while let Some((position, point)) = points.next(last).await? {
        let (mut reader, mut batches, mut bytes) = (chain.entries(&point), Vec::new(), 0);
        while let Some((group, entries)) = reader.next().await? {
            bytes += entries
                .iter()
                .map(|entry| entry.body.len().max(ENTRY_BYTES_MIN))
                .sum::<usize>();
            batches.push((group, entries));
            if bytes >= BATCH_BYTES {
                bytes = 0;
                drop(steps.send(Step::Entries(std::mem::take(&mut batches))).await);
            }
        }
        drop(steps.send(Step::Entries(batches)).await);
        drop(steps.send(Step::Commit(position)).await);
    }
    Ok(())
}
