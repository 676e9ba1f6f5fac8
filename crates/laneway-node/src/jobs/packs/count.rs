//! Counting a partition's jobs by queue and state. Those in memory have counters. A record pack is read once,
//! and its counts are cached.

use std::collections::BTreeMap;
use std::sync::Arc;

use laneway_core::ids::PartitionId;
use laneway_core::messages::jobs::{
    JobFilter, JobState, PackFrame, PackId, PackQuery, PackView, QueueJobCounts, StateCounts,
};
use laneway_core::partition::MessageTables;
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::pack_counts::{PackCountCache, PackCounts, QueueEnds};
use serde::{Deserialize, Serialize};

use crate::api::RequestError;
use crate::jobs::Jobs;
use crate::messages::leader::Leader;
use crate::messages::records::packs::decode_job;
use crate::messages::rollups::store::history_bytes_max;
use crate::routing::AtLeader;

/// What all partitions together read for one batch. Each reads at least one pack.
const BATCH_BYTES: u64 = 16 << 20;

/// A smaller pack counts as this much.
const READ_BYTES_MIN: u64 = 8 << 10;

/// The first of the states that a pack can hold.
const ENDED: usize = JobState::Succeeded as usize;

impl Jobs {
    /// Counts the packs from `from` on, and returns the one at which it stopped. The last batch also has the
    /// jobs in memory. Of the filter, it applies only the project and the queue.
    pub(in crate::jobs) async fn count_queues(
        &self,
        filter: &JobFilter,
        from: PackId,
    ) -> Result<(Vec<QueueJobCounts>, Option<PackId>), RequestError> {
        let mut request = CountJobs {
            filter: filter.clone(),
            from,
            until: None,
            read_bytes: BATCH_BYTES / u64::from(self.router.slots().count()),
        };
        loop {
            let responses = self.router.ask_all(request.clone()).await?;
            // One cursor serves all partitions, so the others count again up to the first that stopped.
            let Some(stop) = responses.iter().filter_map(|(_, stop)| *stop).min() else {
                let counts = responses.into_iter().flat_map(|(counts, _)| counts);
                return Ok((counts.collect(), request.until));
            };
            request.until = Some(stop);
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct CountJobs {
    filter: JobFilter,
    from: PackId,
    /// Exclusive. Without it, the jobs in memory count too.
    until: Option<PackId>,
    read_bytes: u64,
}

/// What a partition had at one moment.
#[derive(Default)]
struct Plan {
    in_memory: Vec<QueueJobCounts>,
    cached: Vec<Arc<PackCounts>>,
    /// With the number of their entries that are not deleted.
    unread: Vec<(PackView, u16)>,
    stop: Option<PackId>,
}

impl CountJobs {
    fn plan(&self, tables: &MessageTables, cache: &PackCountCache, now: WallTime) -> Plan {
        let (query, mut plan, mut bytes) = (PackQuery::of_jobs(&self.filter), Plan::default(), 0);
        let packs = tables.packs_from(&query, self.from, now);
        for (id, pack) in packs.take_while(|(id, _)| self.until.is_none_or(|until| *id < until)) {
            if let Some(counts) = cache.get(id, pack, now) {
                plan.cached.push(counts);
            } else if bytes > self.read_bytes {
                plan.stop = Some(id);
                return plan;
            } else {
                bytes += u64::from(pack.bytes).max(READ_BYTES_MIN);
                plan.unread
                    .extend(tables.pack_view(id, now).zip(Some(pack.remaining())));
            }
        }
        if self.until.is_none() {
            plan.in_memory = tables.count_jobs(&self.filter.project, self.filter.queue.as_deref());
        }
        plan
    }
}

impl AtLeader for CountJobs {
    const WRITES: bool = false;
    /// The counts, and the pack before which it had read enough.
    type Answer = (Vec<QueueJobCounts>, Option<PackId>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let leader = Leader::new(replicas, replicas.own_partition(group)?)?;
        leader.sync().await?;
        let mut sums = Sums {
            only: self.filter.queue.clone(),
            queues: BTreeMap::new(),
        };
        let cache = leader.partition.pack_counts()?;
        let shared = Arc::clone(&cache);
        let plan = leader.query(move |tables, now| {
            let mut cache = shared.lock();
            cache.prune(tables);
            self.plan(tables, &cache, now.wall)
        });
        let Plan {
            mut in_memory,
            cached,
            unread,
            stop,
        } = plan.await?;
        if !cached.is_empty() || !unread.is_empty() {
            let bytes_max = history_bytes_max(replicas.memory()) / replicas.partitions().len().max(1) as u64;
            let sum = leader.with_intact_packs(move |read| {
                for counts in cached {
                    sums.add(&counts.queues);
                }
                for (view, remaining) in unread {
                    let frame = read(view.id)?;
                    // A skipped pack may be readable later, so its counts are not cached.
                    if frame.entries().next().is_none() {
                        continue;
                    }
                    let counts = count_pack(&view, &frame, remaining)?;
                    sums.add(&counts.queues);
                    cache.lock().insert(view.id, counts, bytes_max);
                }
                Ok(sums.queues)
            });
            in_memory.extend(sum.await?.into_iter().map(|(name, jobs)| QueueJobCounts {
                queue_name: (*name).into(),
                jobs,
                lacks_open: false,
            }));
        }
        Ok((in_memory, stop))
    }
}

struct Sums {
    only: Option<String>,
    queues: BTreeMap<Arc<str>, StateCounts>,
}

impl Sums {
    fn add(&mut self, queues: &[QueueEnds]) {
        for (name, ends) in queues {
            if self.only.as_deref().is_none_or(|only| only == &**name) {
                let sums = self.queues.entry(Arc::clone(name)).or_default();
                for (sum, jobs) in sums[ENDED..].iter_mut().zip(ends) {
                    *sum += u64::from(*jobs);
                }
            }
        }
    }
}

fn count_pack(view: &PackView, frame: &PackFrame, remaining: u16) -> Result<PackCounts, RequestError> {
    let (mut queues, mut first_expiry) = (BTreeMap::<_, [u16; 4]>::new(), WallTime(u64::MAX));
    for (_, entry) in view.entries(frame).filter(|(_, entry)| entry.kind.is_job()) {
        let job = decode_job(&entry)?.job;
        if let Some(end) = (job.state as usize).checked_sub(ENDED) {
            queues.entry(job.record.queue_name).or_default()[end] += 1;
            first_expiry = first_expiry.min(entry.expires);
        }
    }
    Ok(PackCounts {
        remaining,
        first_expiry,
        queues: queues
            .into_iter()
            .map(|(name, ends)| (Arc::from(&*name), ends))
            .collect(),
    })
}
