//! Reporting the damaged records of a partition that has only one replica, and dropping them.
//!
//! A drop deletes the records, and moves the heads of their value lanes past the damage. The payload store
//! can then copy the rest of each damaged file, and delete it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use laneway_core::command::Command;
use laneway_core::ids::{LaneId, Offset, PartitionId, Slot};
use laneway_core::messages::MessageCommand;
use laneway_core::messages::jobs::{
    DeleteRecords, EntryKind, JobId, Label, PackId, PackKey, PackPlan, PackSource, PackView, PackedEntries,
    RecordKind,
};
use laneway_core::partition::{MessageTables, PartitionMachine};
use laneway_core::state::{StateCommand, value_lane};
use laneway_core::time::WallTime;
use laneway_raft::{FeatureLevel, scan_blocking};
use laneway_replica::Replicas;
use laneway_replica::partition::Ask;
use laneway_storage::payload::{PayloadError, PayloadStore};
use serde::{Deserialize, Serialize};

use super::Jobs;
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::messages::leader::Leader;
use crate::messages::records::damage::has_one_replica;
use crate::messages::records::packs::decode_job;
use crate::messages::records::read::Response;
use crate::quotas::DEFAULT_PROJECT;
use crate::routing::{AtLeader, unreadable};

/// The jobs that one command deletes.
const COMMAND_JOBS_MAX: usize = 4_096;

type Payloads = BTreeSet<(LaneId, Offset)>;

/// What cannot be read.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    pub partitions: BTreeSet<PartitionId>,
    /// The project's records in damaged packs. Some may have expired.
    pub records: u64,
    /// Damaged payloads other than those packs.
    pub payloads: u64,
}

impl Damage {
    fn of(partition: PartitionId, records: u64, payloads: u64) -> Option<Self> {
        (records + payloads > 0).then(|| Self {
            partitions: [partition].into(),
            records,
            payloads,
        })
    }

    fn sum(all: impl IntoIterator<Item = Option<Self>>) -> Option<Self> {
        all.into_iter().flatten().reduce(|mut sum, next| {
            sum.partitions.extend(next.partitions);
            sum.records += next.records;
            sum.payloads += next.payloads;
            sum
        })
    }
}

impl Jobs {
    /// The damage that listings, counts and deletions have skipped. Call it after such a request.
    pub fn skipped_damage<'a>(&'a self, project: &'a str) -> Response<'a, Option<Damage>> {
        Box::pin(async move {
            let may_skip = |id| self.replicas.group(id).as_ref().is_none_or(has_one_replica);
            if self.router.feature_level() < FeatureLevel::RELEASE_0_10
                || !self
                    .router
                    .slots()
                    .routes()
                    .any(|route| may_skip(route.partition()))
            {
                return Ok(None);
            }
            Ok(Damage::sum(
                self.router.ask_all(ReadDamage(project.to_owned())).await?,
            ))
        })
    }

    /// Drops or counts the project's finished records that are damaged. Also returns the damage that stays.
    pub fn drop_damaged<'a>(
        &'a self,
        project: &'a str,
        dry_run: bool,
    ) -> Response<'a, (u64, Option<Damage>)> {
        Box::pin(async move {
            let level = FeatureLevel::RELEASE_0_10;
            self.router
                .require_level(level, "dropping damaged records")
                .await?;
            let project = project.to_owned();
            let all = self.router.ask_all(DropDamaged { project, dry_run }).await?;
            let dropped = all.iter().map(|(records, _)| records).sum();
            Ok((dropped, Damage::sum(all.into_iter().map(|(_, rest)| rest))))
        })
    }
}

/// Those that are frames of value lanes.
fn frames(payloads: &Payloads) -> impl Iterator<Item = (Slot, Offset)> {
    let values = payloads
        .iter()
        .filter(|(lane, _)| *lane == value_lane(lane.slot()));
    values.map(|(lane, offset)| (lane.slot(), *offset))
}

/// The project and the number of records, if the frame is a record pack or a legacy pack.
fn pack_at(tables: &MessageTables, slot: Slot, frame: Offset) -> Option<(&str, u64)> {
    match tables.record_pack(PackId { slot, frame }) {
        Some(pack) => Some((&pack.project, pack.remaining().into())),
        None => (tables.legacy_pack_at(slot, frame)).map(|pack| (&*pack.project, pack.jobs.len() as u64)),
    }
}

/// Reads the damage of a project that this leader skips. It does not wait for the disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadDamage(String);

impl AtLeader for ReadDamage {
    const WRITES: bool = false;
    type Answer = Option<Damage>;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        let known = leader.stores.payloads.known_damage();
        if known.is_empty() || !leader.skips_damage() {
            return Ok(None);
        }
        let damage = leader.query(move |tables, _| {
            let (mut records, mut payloads) = (0, 0);
            for (slot, frame) in frames(&known) {
                match pack_at(tables, slot, frame) {
                    Some((project, count)) if project == self.0 => records += count,
                    Some(_) => {}
                    None => payloads += 1,
                }
            }
            Damage::of(group, records, payloads)
        });
        damage.await
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DropDamaged {
    project: String,
    dry_run: bool,
}

impl AtLeader for DropDamaged {
    const WRITES: bool = true;
    /// The number of records, and the damage that stays.
    type Answer = (u64, Option<Damage>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        if leader.stores.payloads.damaged().is_empty() {
            return Ok((0, None));
        }
        if !leader.is_only_replica() {
            let message = format!(
                "nothing is dropped from partition {group}, because another replica may have an intact copy; \
                 see laneway ctl cluster status"
            );
            return Err(RequestError::of(
                ErrorClass::Conflict,
                ErrorCode::Conflict,
                message,
            ));
        }
        let damaged = leader.scan_store(PayloadStore::find_damage).await?;
        let heads = Vec::from_iter(frames(&damaged).map(|(slot, frame)| (slot, frame.plus(1))));
        let loss = leader
            .partition
            .look(move |running| Loss::of(&running.machine, &self.project, damaged, running.now().wall));
        let mut loss = loss.await?;
        for views in std::mem::take(&mut loss.slots_with_workflows) {
            loss.entries.extend(leader.orphans_in(views).await?);
        }
        let packed: usize = loss.entries.iter().map(|pack| pack.entries.len()).sum();
        let answer = (
            (packed + loss.jobs.len() + loss.keys) as u64,
            Damage::of(group, 0, loss.kept.len() as u64),
        );
        if !self.dry_run {
            leader.drop_records(loss, heads).await?;
            tracing::warn!(partition = %group, records = answer.0, "damaged records were dropped");
        }
        Ok(answer)
    }
}

/// What a drop deletes in one partition, and what it keeps.
#[derive(Default)]
struct Loss {
    entries: Vec<PackedEntries>,
    /// Those in legacy packs, and those in memory that have a damaged value.
    jobs: Vec<JobId>,
    /// The packs of Celery's results, and the number of their keys.
    key_packs: Vec<PackId>,
    keys: usize,
    /// The project's intact packs in each slot that may lose a workflow's entry.
    slots_with_workflows: Vec<Vec<PackView>>,
    /// The damaged payloads that something else needs.
    kept: Payloads,
}

impl Loss {
    fn of(machine: &PartitionMachine, project: &str, damaged: Payloads, now: WallTime) -> Self {
        let (tables, mut loss) = (machine.messages(), Self::default());
        let all: BTreeSet<_> = frames(&damaged).collect();
        loss.kept = needed(machine, damaged);
        let mut slots = BTreeSet::new();
        for &(slot, frame) in &all {
            let id = PackId { slot, frame };
            if let Some(pack) = machine.key_pack(id).filter(|_| project == DEFAULT_PROJECT) {
                loss.kept.remove(&(value_lane(slot), frame));
                loss.key_packs.push(id);
                loss.keys += usize::from(pack.remaining());
            }
            if pack_at(tables, slot, frame).is_none_or(|(owner, _)| owner != project) {
                continue;
            }
            loss.kept.remove(&(value_lane(slot), frame));
            if let Some(pack) = tables.record_pack(id) {
                // The ids are lost with the frame. Lists that have a row of their own expire later.
                let indexes = (0..pack.summary.count).filter(|index| pack.holds(*index));
                let entries = indexes.map(|index| (index, 0)).collect();
                loss.entries.push(PackedEntries { pack: id, entries });
                let with_workflows = tables.packs_with(slot, PackKey::label(Label::workflows(None)), now);
                slots.extend(with_workflows.iter().any(|view| view.id == id).then_some(slot));
            } else if let Some(pack) = tables.legacy_pack_at(slot, frame) {
                loss.jobs.extend(pack.jobs.iter().map(|job| job.id));
            }
        }
        for id in tables.deletable_jobs_with(project, &all, now) {
            for frame in tables.stored_job(id).iter().flat_map(|record| record.frames()) {
                loss.kept.remove(&(value_lane(id.slot()), frame));
            }
            loss.jobs.push(id);
        }
        for slot in slots {
            let intact = tables.record_packs().filter(|(id, pack)| {
                id.slot == slot && *pack.project == *project && !all.contains(&(slot, id.frame))
            });
            let views = intact.filter_map(|(id, _)| tables.pack_view(id, now));
            loss.slots_with_workflows.push(views.collect());
        }
        loss
    }
}

/// Leaves out the dead values. The store keeps those above their lane's head, and others for some seconds.
fn needed(machine: &PartitionMachine, mut payloads: Payloads) -> Payloads {
    let pinned: Payloads = machine
        .pinned_payloads()
        .filter(|it| payloads.contains(it))
        .collect();
    payloads.retain(|&(lane, offset)| {
        let values = machine
            .value_liveness(lane.slot())
            .filter(|_| lane == value_lane(lane.slot()));
        values.is_none_or(|(head, is_live)| match offset.0.checked_sub(head.0) {
            Some(at) => usize::try_from(at).is_ok_and(|at| is_live.get(at) == Some(&true)),
            None => pinned.contains(&(lane, offset)),
        })
    });
    payloads
}

impl Leader<'_> {
    /// Takes the sources that are known to be damaged out of the plans, so that they hold up no others.
    pub(crate) async fn without_damaged(
        &self,
        mut plans: Vec<(PackPlan, u64)>,
    ) -> Result<Vec<(PackPlan, u64)>, RequestError> {
        let known = self.stores.payloads.known_damage();
        if known.is_empty() {
            return Ok(plans);
        }
        let intact = self.query(move |tables, _| {
            plans.retain_mut(|(plan, _)| {
                let (lane, before) = (value_lane(plan.slot), plan.sources.len());
                let is_intact = |frame: &Offset| !known.contains(&(lane, *frame));
                plan.sources
                    .retain(|it| tables.source_frames(*it).iter().all(is_intact));
                // A merge of one pack would be due again at once.
                plan.sources.len() == before || !matches!(plan.sources[..], [] | [PackSource::Pack { .. }])
            });
            plans
        });
        intact.await
    }

    /// The jobs whose workflow has its entry in none of these packs. A new workflow with the same key would
    /// take them for its own.
    async fn orphans_in(&self, views: Vec<PackView>) -> Result<Vec<PackedEntries>, RequestError> {
        let search = self.with_packs(move |read| {
            let (mut workflows, mut all) = (BTreeSet::new(), Vec::new());
            for view in &views {
                let frame = read(view.id)?;
                let entries = view
                    .entries(&frame)
                    .filter(|(_, it)| it.kind == EntryKind::Workflow);
                workflows.extend(entries.map(|(_, entry)| entry.id));
            }
            for view in &views {
                let (pack, frame, mut entries) = (view.id, read(view.id)?, Vec::new());
                for (index, entry) in view
                    .entries(&frame)
                    .filter(|(_, it)| it.kind == EntryKind::Member)
                {
                    let member = decode_job(&entry)?.job.record.member;
                    if member.is_some_and(|it| !workflows.contains(&it.workflow.0)) {
                        entries.push((index, entry.id));
                    }
                }
                all.extend((!entries.is_empty()).then_some(PackedEntries { pack, entries }));
            }
            Ok(all)
        });
        search.await
    }

    async fn drop_records(&self, loss: Loss, heads: Vec<(Slot, Offset)>) -> Result<(), RequestError> {
        // The orphans go first, because only the damaged packs lead a repeated request to them.
        for entries in loss.entries.into_iter().rev() {
            if self.delete_entries(entries).await? == 0 {
                return Err(super::packs::moved());
            }
        }
        for ids in loss.jobs.chunks(COMMAND_JOBS_MAX) {
            let command = DeleteRecords {
                kind: RecordKind::Job,
                age_seconds: 0,
                ids: ids.iter().map(|id| id.0).collect(),
            };
            self.propose(MessageCommand::DeleteRecords(command), Bytes::new())
                .await?;
        }
        if !heads.is_empty() {
            for command in [
                StateCommand::DropKeyPacks(loss.key_packs),
                StateCommand::PinValues(heads),
            ] {
                let ask = Ask::Command(Command::State(command), Bytes::new());
                self.partition.ask(ask, 0).await?;
            }
        }
        self.scan_store(move |store| store.salvage(&loss.kept)).await
    }

    async fn scan_store<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PayloadStore) -> Result<T, PayloadError> + Send + 'static,
    ) -> Result<T, RequestError> {
        let stores = Arc::clone(&self.stores);
        let result = scan_blocking(&*self.stores.vfs, move || work(&stores.payloads)).await;
        result
            .map_err(|error| unreadable(&error))?
            .map_err(|error| unreadable(&error))
    }
}
