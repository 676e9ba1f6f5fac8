//! Loads a partition's machine and stores from its checkpoint, at a start or after its actor has failed.
//! `driver/open.rs` calls this, and then replays the log.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use laneway_core::ids::{LaneId, Offset, PartitionId};
use laneway_core::partition::{Limits, PartitionMachine};
use laneway_storage::dedup::{DedupOptions, DedupStore};
use laneway_storage::payload::{PayloadOptions, PayloadStore};

use super::early_turns::EarlyTurns;
use super::gather::Gathering;
use super::overlay::Overlay;
use super::ready::Readiness;
use super::state::DeferredDeletes;
use super::timers::Timers;
use super::upkeep::Upkeep;
use super::{OpenError, Running, Stores};
use crate::driver::{Driver, Recovery};
use crate::journal::JournalWriter;
use crate::span_cache::SpanCache;

pub(super) fn recover(driver: Driver<Running>, recovery: Recovery<'_>) -> Result<Running, OpenError> {
    let (handle, context) = (Arc::clone(&driver.handle), recovery.context);
    let id = handle.id;
    let limits = Limits {
        lanes_max: context.limits.lanes_max,
        kept_answers_max: context.limits.kept_answers_max,
        kept_answer_ms: context.limits.kept_answer_ms,
        ..Limits::default()
    };
    let mut machine = PartitionMachine::new(id, limits);
    machine.use_queue_pool(&context.queue_pool);
    let stores = Arc::new(open_stores(id, &recovery)?);
    let mut gaps = BTreeSet::new();
    if let Some(cut) = recovery.load(&mut machine)? {
        stores.payloads.restore(&cut, machine.heads(), machine.pins())?;
        let suspects = stores.payloads.lanes_to_check(&cut)?;
        if suspects.as_ref().is_none_or(|lanes| !lanes.is_empty()) {
            let is_suspect = |lane| suspects.as_ref().is_none_or(|lanes| lanes.contains(&lane));
            gaps.extend(missing_payloads(&machine, &stores.payloads, is_suspect).map(|(lane, _)| lane));
        }
    }
    if gaps.is_empty() {
        stores.payloads.confirm_complete();
    }
    handle.set_gaps(gaps.into_iter().collect());
    recovery.finish()?;
    let bytes_max = context.storage.debug_journal_bytes_max;
    let journal = JournalWriter::open(
        &context.journals,
        &context.data_dir,
        id,
        context.raft_id,
        bytes_max,
    );
    handle.catalog_version.send_replace(machine.catalog_version().0);
    let epoch = machine.split_epoch();
    let before = handle.gate.set_epoch(epoch);
    // A replica that ran before may reopen on a snapshot that includes splits which it never applied.
    if handle.applied_index.load(Ordering::Acquire) > 0 {
        context.forks.mark_skipped(id, before, epoch);
    }
    Ok(Running {
        id,
        machine,
        applied: driver.applied(),
        driver,
        handle,
        stores,
        context: context.clone(),
        limits: Arc::clone(&context.limits),
        ready: Readiness::new(Arc::clone(&context.ready)),
        overlay: Overlay::default(),
        gathering: Gathering::default(),
        early_turns: EarlyTurns::default(),
        backlogged: false,
        timers: Timers::default(),
        releases: DeferredDeletes::new(),
        backpressure: super::backpressure::Backpressure::new(&context.memory),
        upkeep: Upkeep::default(),
        lane_sizes: parking_lot::Mutex::default(),
        journal,
    })
}

fn open_stores(id: PartitionId, recovery: &Recovery<'_>) -> Result<Stores, OpenError> {
    let Recovery {
        context,
        dir,
        manifest,
        ..
    } = recovery;
    let options = PayloadOptions {
        runs_in_memory_max: context.storage.runs_in_memory_max,
        may_spill: context.memory.plan().row_store > 0,
        ..PayloadOptions::default()
    };
    let payloads = PayloadStore::open_with_ancestors(
        Arc::clone(&context.vfs),
        context.wal.clone(),
        Arc::clone(&context.rows),
        dir.to_path_buf(),
        id,
        &context.forks.ancestors(id),
        options,
    )?;
    payloads.keep_index_files();
    let options = DedupOptions {
        bytes_max: context.limits.dedup_bytes_max,
        rows_in_memory_max: context.storage.dedup_rows_in_memory_max,
    };
    let dedup_files = manifest.as_ref().map_or(&[][..], |manifest| &manifest.dedup);
    Ok(Stores {
        vfs: Arc::clone(&context.vfs),
        payloads,
        dedup: DedupStore::open(Arc::clone(&context.vfs), dir.to_path_buf(), options, dedup_files)?,
        spans: SpanCache::new(context.limits.span_cache_messages_max as usize),
    })
}

/// The messages, dead letters and state values that the machine refers to and the store cannot locate. This
/// detects a deleted backlog file. Of a lane's retained range, only the first missing offset is returned.
pub(super) fn missing_payloads<'a>(
    machine: &'a PartitionMachine,
    payloads: &'a PayloadStore,
    is_wanted: impl Fn(LaneId) -> bool + Copy + 'a,
) -> impl Iterator<Item = (LaneId, Offset)> + 'a {
    let spans = machine
        .heads()
        .filter(move |(lane, _)| is_wanted(*lane))
        .filter_map(|(lane, _)| Some((lane, machine.payload_span(lane)?)));
    let pins = machine
        .pinned_payloads()
        .map(|(lane, offset)| (lane, (offset, offset.plus(1))));
    spans
        .chain(pins.filter(move |(lane, _)| is_wanted(*lane)))
        .filter_map(|(lane, (from, to))| Some((lane, payloads.first_gap(lane, from, to)?)))
}
