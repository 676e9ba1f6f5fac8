//! Applies a partition's committed entries, on every replica. The machine executes each command, and returns
//! the changes to make in the payload and dedup stores. The leader then replies to the waiting callers.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use laneway_core::command::{Command, Entry};
use laneway_core::reply::{Outcome, Reply, StoreChange};
use laneway_core::time::Stamps;
use laneway_raft::CommittedEntry;
use laneway_storage::codec::{self, BlockSummary, FrameText};
use laneway_storage::dedup::{DedupKey, DedupStore};
use laneway_storage::payload::WalBlock;
use laneway_storage::wal::EntryLocation;
use tokio::sync::oneshot;

use super::ask::{ANSWER_IS_KEPT, push_key};
use super::plan::is_mixed;
use super::running::Running;
use crate::driver::{LogPosition, Proposal, apply_entries};
use crate::position::At;

/// The payloads of the entry being applied, and their location in the WAL.
struct EntryBlob<'a> {
    blob: &'a Bytes,
    location: Option<EntryLocation>,
    blob_at: u64,
}

impl Running {
    /// Applies a batch, publishes its effects and signals `done`. `apply_with_splits` must prepare splits.
    pub(super) fn apply(&mut self, entries: Vec<CommittedEntry>, done: oneshot::Sender<()>) {
        apply_entries(self, entries);
        if let Some(journal) = &mut self.journal {
            journal.flush();
        }
        self.publish_ready();
        if !self.driver.is_leader()
            && let Some(applied) = self.applied
        {
            // Only a leader reads payloads.
            self.context.wal.evict_before(self.id, applied.index + 1);
        }
        let open = self.machine.bundles().len();
        self.handle
            .open_bundles
            .send_if_modified(|known| std::mem::replace(known, open) != open);
        self.driver.finish_batch(done);
        self.repack_woken_lanes();
        self.publish_next_timer();
        self.arm_timer();
    }

    pub(super) fn apply_body(&mut self, position: LogPosition, body: &Bytes) {
        let (origin, entry, blob_at) = codec::decode_entry(body)
            .unwrap_or_else(|error| panic!("entry {} of partition {}: {error}", position.index, self.id));
        let Entry {
            stamps,
            commands,
            blob,
        } = entry;
        let proposal = self.driver.commit(position, origin, stamps);
        self.handle
            .bytes_since_checkpoint
            .fetch_add(body.len() as u64, Ordering::Relaxed);
        self.meter_entry(&commands, body.len());
        let effects = self.machine.begin_entry(stamps);
        self.record_effects(effects);
        let stamps = self.machine.stamps();
        let entry_blob = EntryBlob {
            blob: &blob,
            location: self.context.wal.locate(self.id, position.index),
            blob_at: u64::from(blob_at),
        };
        match proposal {
            Some(proposal) => self.apply_and_reply(proposal, position, commands, stamps, &entry_blob),
            None => {
                for command in commands {
                    self.apply_command(command, stamps, &entry_blob);
                }
                self.charge_memory();
            }
        }
        // Published once per entry, because each change wakes everyone who waits for a version.
        let version = self.machine.catalog_version().0;
        self.handle
            .catalog_version
            .send_if_modified(|known| std::mem::replace(known, version) != version);
        self.timers.entry_applied(&*self.context.clock);
    }

    /// Applies an entry that this replica proposed, and replies to its callers.
    fn apply_and_reply(
        &mut self,
        proposal: Proposal<Self>,
        at: LogPosition,
        commands: Vec<Command>,
        stamps: Stamps,
        entry_blob: &EntryBlob<'_>,
    ) {
        let position = at.in_partition(self.id);
        // The new partition has no quorum until the followers have applied the split.
        let is_split = matches!(commands[..], [Command::Split(_)]);
        let apply = |command| self.apply_command(command, stamps, entry_blob);
        let answers: Vec<_> = commands.into_iter().map(apply).collect();
        debug_assert_eq!(answers.len(), proposal.callers.len(), "one reply per caller");
        self.charge_memory();
        self.end_early_turns(proposal.number);
        if (self.publish_ready() || is_split)
            && let Some(group) = self.driver.group()
        {
            group.announce_commit(at.index);
        }
        for (answer, caller) in answers.into_iter().zip(proposal.callers) {
            let Some(caller) = caller else { continue };
            if let Err(Ok(undelivered)) = caller.answer(Ok(At { position, answer })) {
                self.release_undelivered(undelivered.answer);
            }
        }
        self.overlay.forget_through(proposal.number);
        let elapsed = proposal.proposed_at.elapsed();
        self.context.counters.commit_seconds.observe(elapsed);
    }

    /// Releases a claim whose caller is gone, so that its lanes do not stay leased until they expire.
    fn release_undelivered(&mut self, reply: Reply) {
        if let Reply::Claimed(claimed) = reply
            && !claimed.lanes.is_empty()
        {
            let lanes = claimed.lanes.iter().map(|lane| lane.lane).collect();
            self.handle.release(claimed.lease_id, lanes);
        }
    }

    fn apply_command(&mut self, command: Command, stamps: Stamps, entry_blob: &EntryBlob<'_>) -> Reply {
        self.touch_consumed_by(&command);
        self.earn_probes(&command);
        self.signal_writes_of(&command);
        self.record_group_deletion(&command);
        self.prepare_adopted_split(&command);
        let journaled = self.journal.is_some().then(|| command.clone());
        let push = match &command {
            Command::Push(push) => push_key(push.request.as_ref(), push.queue, &push.lane)
                .map(|key| (key, is_mixed(&push.items))),
            _ => None,
        };
        let Outcome {
            reply,
            changes,
            effects,
        } = self.apply_counting_expired(command, stamps.wall);
        assert_eq!(
            self.machine.split_epoch(),
            self.handle.gate.epoch(),
            "a split must not drop payloads before its child is written"
        );
        if let (Some(journal), Some(journaled)) = (&mut self.journal, journaled) {
            journal.applied(journaled, reply.clone(), &changes, entry_blob.blob);
        }
        for change in changes {
            if let (
                Some((key, is_mixed)),
                StoreChange::Stored {
                    queue, offset_first, ..
                },
            ) = (push, &change)
            {
                // The push row lets a later leader recognize a retry
                // (`docs/internals/push-deduplication.md`).
                let offset = if is_mixed { ANSWER_IS_KEPT } else { *offset_first };
                let seconds = self.limits.push_row_seconds();
                self.stores
                    .dedup
                    .insert_for(*queue, key, offset, stamps.wall, seconds);
            }
            if let Some(change) = self.defer_release(change) {
                self.store(&change, stamps, entry_blob);
            }
        }
        self.record_effects(effects);
        self.handle
            .has_corrections
            .store(self.machine.has_corrections(), Ordering::Release);
        reply
    }

    fn store(&self, change: &StoreChange, stamps: Stamps, entry_blob: &EntryBlob<'_>) {
        let payloads = &self.stores.payloads;
        match *change {
            StoreChange::Stored {
                queue,
                lane,
                offset_first,
                count,
                block,
                dedup,
            } => {
                let location = entry_blob
                    .location
                    .expect("an entry that is being applied is in the WAL");
                let at = location.body_at + entry_blob.blob_at + u64::from(block.at);
                let frames = &entry_blob.blob[block.at as usize..][..block.bytes as usize];
                let summary = BlockSummary::of(frames);
                let place_in_wal = WalBlock {
                    segment: location.segment,
                    at,
                    bytes: u32::try_from(summary.plain_bytes).expect("only short blocks are compressed"),
                };
                // The rows that wait for a checkpoint grow with the plain size.
                let saved = place_in_wal.bytes - block.bytes;
                self.handle
                    .bytes_since_checkpoint
                    .fetch_add(saved.into(), Ordering::Relaxed);
                payloads.stored(lane, offset_first, count, stamps.wall, place_in_wal);
                self.meter_messages(queue, lane, count);
                // Waking costs more than counting, and only a waiting fetch subscribes.
                self.handle.stored.send_if_modified(|stored| {
                    *stored += u64::from(count);
                    self.handle.stored.receiver_count() > 0
                });
                if dedup && summary.may_have_ids {
                    let frames = entry_blob.blob.slice_ref(frames);
                    self.store_dedup_rows(queue, lane, offset_first, stamps, &frames);
                }
            }
            StoreChange::DedupRow {
                queue,
                key,
                offset,
                wall,
                window_seconds,
            } => self
                .stores
                .dedup
                .insert_for(queue, DedupKey(key), offset, wall, window_seconds),
            StoreChange::HeadMoved { lane, head } => payloads.head_moved(lane, head),
            StoreChange::Pinned { lane, offset } => payloads.pinned(lane, offset),
            StoreChange::Unpinned { lane, offset } => payloads.unpinned(lane, offset),
            StoreChange::LaneDropped { lane } => payloads.lane_dropped(lane),
            StoreChange::LanesDropped(ref lanes) => {
                lanes.iter().for_each(|(lane, _)| payloads.lane_dropped(lane))
            }
        }
    }

    fn store_dedup_rows(
        &self,
        queue: laneway_core::ids::QueueId,
        lane: laneway_core::ids::LaneId,
        offset_first: laneway_core::ids::Offset,
        stamps: Stamps,
        frames: &Bytes,
    ) {
        let mut ids = (0u64..)
            .zip(codec::frames(frames))
            .map(|(at, frame)| {
                let frame = frame.unwrap_or_else(|error| panic!("frame {at} of an entry: {error}"));
                (frame.transaction_id, offset_first.plus(at))
            })
            .filter(|(id, _)| !id.as_bytes().is_empty())
            .peekable();
        if ids.peek().is_some()
            && let (Some(row), Some(view)) = (self.machine.queue(queue), self.machine.lane(lane))
        {
            let key = |id: &FrameText| DedupStore::key_of_bytes(queue, view.name, id.as_bytes());
            let rows = ids.map(|(id, offset)| (key(&id), offset));
            let window_seconds = row.settings.dedup_window_seconds;
            self.stores
                .dedup
                .insert_all(queue, rows, stamps.wall, window_seconds);
        }
    }
}
