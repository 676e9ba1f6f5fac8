//! A partition's part of a redrive.
//!
//! Messages move in numbered batches, one at a time per partition: the source holds them, each destination
//! partition imports its share, and the source deletes them. Every step can be repeated, so any leader can
//! resume a held batch and each message still moves exactly once.
//!
//! A destination recognizes a repeated batch by its number. A source that a recovery took back in time must
//! therefore not use a number again, or the destination would report messages as imported that it never got.
//! So from feature level 3 on, a batch's number is the wall time at which it was held.

use super::{Engine, MessageTables, MessageView};
use crate::ids::QueueId;
use crate::messages::controls::MovedKey;
use crate::messages::{
    ActiveRedrive, DeliveryState, FinishBatch, Import, Imported, LaneName, MessageCommand, Operation,
    Position, RedriveCounts, RedriveEstimate, RedriveProgress, Rejection, ResourceId,
};

/// Which operation holds a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum HoldKind {
    /// Numbers batches from 1.
    Counted,
    Stamped,
    StampedDeadLetters,
}

impl MessageTables {
    /// The queue's unfinished redrive, if it has this id.
    pub fn redrive(&self, queue: QueueId, id: ResourceId) -> Option<(ActiveRedrive, &RedriveProgress)> {
        let state = self.queues.get(&queue)?;
        state
            .queue
            .redrive
            .filter(|redrive| redrive.id == id)
            .zip(state.redrive.as_ref())
    }

    /// The command that makes the queue's held batch visible again, unless it has none or it belongs to
    /// `running`.
    pub fn release_batch(&self, queue: QueueId, running: Option<ResourceId>) -> Option<MessageCommand> {
        let redrive = self.queue(queue)?.redrive?.id;
        let (_, progress) = self.redrive(queue, redrive)?;
        if progress.held.is_empty() || running == Some(redrive) {
            return None;
        }
        let finish = FinishBatch {
            redrive,
            batch: progress.batch,
            result: Imported {
                rejected: progress.held.clone(),
                ..Imported::default()
            },
        };
        Some(MessageCommand::on(queue, Operation::FinishBatch(finish)))
    }

    /// Deleted queues whose lanes are not trimmed yet.
    pub(crate) fn deleted_queues(&self) -> impl Iterator<Item = QueueId> + '_ {
        let retired = self.index.dead.keys().map(|(queue, _)| *queue);
        retired.filter(|queue| !self.queues.contains_key(queue))
    }

    /// Messages that were in the queue when the redrive started and that it has not reached yet.
    pub fn redrive_backlog(&self, queue: QueueId, id: ResourceId) -> impl Iterator<Item = MessageView<'_>> {
        let cursor = self.redrive(queue, id).map(|(_, progress)| progress.cursor);
        cursor.into_iter().flat_map(move |cursor| {
            self.index.queues[&queue]
                .lanes
                .range(cursor.lane..)
                .flat_map(move |lane| {
                    let end = self.lanes[lane].end_for(id);
                    self.messages_from(cursor.max(Position::start_of(*lane)))
                        .take_while(move |message| message.position.offset < end)
                })
        })
    }

    /// What a redrive started now would move (`remaining`) and skip.
    pub fn redrive_estimate(&self, queue: QueueId, has_destination: bool) -> RedriveEstimate {
        let Some(index) = self.index.queues.get(&queue) else {
            return RedriveEstimate::default();
        };
        let remaining = if has_destination {
            index.counts.visible + index.counts.delayed - self.scheduled(queue)
        } else {
            let returnable = index
                .by_source
                .iter()
                .filter(|(source, _)| self.queues.contains_key(source));
            returnable
                .map(|(_, counts)| counts.visible + counts.delayed)
                .sum()
        };
        let total = index.counts.total();
        let counts = RedriveCounts {
            total,
            remaining,
            skipped: total - remaining,
            ..RedriveCounts::default()
        };
        RedriveEstimate {
            counts,
            has_dead_letters: !index.by_source.is_empty(),
        }
    }
}

impl Engine<'_> {
    pub(super) fn hold(
        &mut self,
        queue: QueueId,
        id: ResourceId,
        through: Position,
        kind: HoldKind,
    ) -> Result<(), Rejection> {
        let tables = &*self.tables;
        let (redrive, progress) = tables.redrive(queue, id).ok_or(Rejection::Outdated)?;
        if redrive.stopping || !progress.held.is_empty() || through < progress.cursor {
            return Ok(());
        }
        let (mut held, mut skipped) = (Vec::new(), 0);
        for message in tables
            .redrive_backlog(queue, id)
            .take_while(|message| message.position <= through)
        {
            let source = tables.lanes[&message.position.lane].name.source;
            let destination = redrive
                .destination
                .or(source)
                .filter(|_| source.is_some() || kind != HoldKind::StampedDeadLetters);
            let is_idle = matches!(
                message.state(),
                DeliveryState::Visible | DeliveryState::Delayed(_)
            ) && message.due().is_none();
            if is_idle && destination.is_some_and(|destination| tables.queues.contains_key(&destination)) {
                held.push(message.position);
            } else {
                skipped += 1;
            }
        }
        self.edit_messages(&held, |_, record| record.state = DeliveryState::Held);
        let stamp = if kind == HoldKind::Counted {
            0
        } else {
            self.now.wall.0
        };
        let progress = self.progress_mut(queue);
        progress.cursor = through.successor();
        progress.batch = stamp.max(progress.batch.saturating_add(1));
        progress.held = held;
        count(
            progress,
            RedriveCounts {
                skipped,
                ..RedriveCounts::default()
            },
        );
        Ok(())
    }

    pub(super) fn import(
        &mut self,
        queue: QueueId,
        import: Import,
        reject_expired: bool,
        keys: &[MovedKey],
    ) -> Result<Imported, Rejection> {
        let (_, progress) = self
            .tables
            .redrive(queue, import.redrive)
            .ok_or(Rejection::Outdated)?;
        match progress.imports.get(&import.from) {
            Some((batch, result)) if *batch == import.batch => return Ok(result.clone()),
            Some((batch, _)) if *batch > import.batch => return Err(Rejection::Outdated),
            _ => {}
        }
        let mut result = Imported::default();
        for copy in import.messages {
            let Some(destination) = self.tables.queue(copy.queue) else {
                result.rejected.push(copy.from);
                continue;
            };
            let cutoff = destination.settings.retention_cutoff(self.now.wall);
            if copy.age.is_some_and(|age| age.since < cutoff) {
                if reject_expired {
                    result.rejected.push(copy.from);
                } else {
                    result.expired += 1;
                }
                continue;
            }
            let Ok(key) = self.moved_key(copy.queue, keys, copy.from) else {
                result.rejected.push(copy.from);
                continue;
            };
            let name = LaneName {
                slot: copy.slot,
                source: None,
                group: copy.group,
            };
            let position = self.append_moved(copy.queue, name, copy.age, copy.block);
            self.hold_key(position, key);
            if copy.slot == copy.from.lane.slot() {
                let job = self.detach_job(copy.from, copy.queue);
                self.resume_job(job, position);
            }
            result.moved += 1;
        }
        self.progress_mut(queue)
            .imports
            .insert(import.from, (import.batch, result.clone()));
        Ok(result)
    }

    pub(super) fn finish_batch(&mut self, queue: QueueId, finish: FinishBatch) -> Result<(), Rejection> {
        let (_, progress) = self
            .tables
            .redrive(queue, finish.redrive)
            .ok_or(Rejection::Outdated)?;
        if progress.batch != finish.batch || progress.held.is_empty() {
            return Ok(());
        }
        let Imported {
            moved,
            expired,
            rejected,
        } = finish.result;
        let progress = self.progress_mut(queue);
        count(
            progress,
            RedriveCounts {
                moved,
                expired,
                skipped: rejected.len() as u64,
                ..RedriveCounts::default()
            },
        );
        let mut held = std::mem::take(&mut progress.held);
        // A purge or retention may have deleted some meanwhile.
        held.retain(|position| self.tables.state_at(queue, *position) == Some(DeliveryState::Held));
        self.edit_messages(&held, |position, record| {
            record.state = if rejected.contains(&position) {
                DeliveryState::Visible
            } else {
                DeliveryState::Done
            };
        });
        Ok(())
    }

    fn progress_mut(&mut self, queue: QueueId) -> &mut RedriveProgress {
        self.queue_mut(queue)
            .redrive
            .as_mut()
            .expect("the caller checked the redrive")
    }
}

fn count(progress: &mut RedriveProgress, done: RedriveCounts) {
    progress.counts += done;
    progress.counts.remaining = progress
        .counts
        .remaining
        .saturating_sub(done.moved + done.skipped + done.expired);
}
