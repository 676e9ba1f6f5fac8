//! Brings a base and points from the archive into a [`Follower`]. Restores and standbys share this.

use std::io;
use std::time::Duration;

use futures_util::FutureExt;
use laneway_core::ids::PartitionId;
use laneway_node::backup::OfflineError;
use laneway_node::follower::{Follower, Progress, Unpacked, Unpacker, WalEntry};
use laneway_storage::release_free_pages;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{RestoreError, base};
use crate::read_ahead::ReadAhead;
use crate::time::next_ms;
use crate::{Chain, Error, Plan, Position};

/// What an entry counts at least in a batch, which is appended with one sync.
const ENTRY_BYTES_MIN: usize = 128;

/// Batches and commits that are decoded ahead.
const PREFETCH: usize = 2;

/// Unpacks the base of `plan` for a standby, or an older one that is still newer than the standby's state. If
/// that state `is_damaged`, the older base's points need only reach it.
///
/// It fails soon after `cancel` resolves.
pub(crate) async fn unpack(
    chain: &Chain,
    plan: &Plan,
    unpacker: Unpacker,
    is_damaged: bool,
    cancel: impl Future<Output: Send> + Send,
) -> Result<Unpacked, RestoreError> {
    let replaces = unpacker.replaces();
    let is_useful = move |older: &Plan| {
        let time = if is_damaged {
            next_ms(older.time)
        } else {
            older.start.time
        };
        Some(time) > replaces
    };
    base::unpack_or_older(
        &chain.patient(),
        &mut plan.clone(),
        &unpacker,
        is_useful,
        cancel.map(drop),
    )
    .await
}

/// `base` may be older than that of `plan`.
pub(crate) async fn adopt(follower: &mut Follower, plan: &Plan, base: Unpacked) -> Result<(), RestoreError> {
    Ok(follower.adopt(base, plan.start.series).await?)
}

/// Applies the points up to record `last`, and returns whether it has applied them all.
///
/// It starts no point after `time_max`, and stops at once if `interrupt` resolves. Either leaves the follower
/// at a whole point.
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
    let (mut points, mut bytes) = (ReadAhead::new(chain, start, last), 0);
    while let Some(mut open) = points.next().await? {
        let mut batches = Vec::new();
        while let Some((group, entries)) = open.entries.next().await? {
            bytes += entries
                .iter()
                .map(|entry| entry.body.len().max(ENTRY_BYTES_MIN))
                .sum::<usize>();
            batches.push((group, entries));
            if bytes >= chain.objects.part_bytes() {
                bytes = 0;
                // Other threads free the entries, which the allocator notices late.
                release_free_pages();
                drop(steps.send(Step::Entries(std::mem::take(&mut batches))).await);
            }
        }
        drop(steps.send(Step::Entries(batches)).await);
        drop(steps.send(Step::Commit(open.position)).await);
    }
    Ok(())
}
