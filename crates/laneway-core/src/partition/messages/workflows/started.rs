//! Counters of the workflows' jobs that have started and not ended, whose state is that of their message.
//!
//! They are kept for each lane, because a purge retires lanes without visiting their messages.

use std::collections::BTreeMap;

use crate::ids::{LaneId, Offset};
use crate::messages::jobs::{JobRecord, JobState};
use crate::messages::workflows::{StepCounts, WorkflowId};
use crate::messages::{Delivery, DeliveryState, Position};
use crate::partition::messages::MessageTables;
use crate::partition::messages::edit::search;
use crate::partition::messages::jobs::index::adjust;
use crate::partition::messages::page::Page;
use crate::time::WallTime;

pub(crate) type Pages = BTreeMap<Position, Page>;

/// What a message's delivery record says about its job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Activity {
    Ready,
    Running,
    Waiting,
    /// It waits until this time and is then ready, without any change of the rows.
    Scheduled(WallTime),
}

impl Activity {
    /// A deleted message equals one without a record, so that dropping its record changes no counter.
    pub(crate) fn of(delivery: Option<&Delivery>) -> Self {
        let Some(delivery) = delivery else {
            return Self::Ready;
        };
        match delivery.state {
            DeliveryState::Visible | DeliveryState::Done => Self::Ready,
            DeliveryState::Delayed(_) => delivery.due().map_or(Self::Waiting, Self::Scheduled),
            DeliveryState::InFlight(_) | DeliveryState::Exhausted | DeliveryState::Held => Self::Running,
        }
    }

    fn at(deliveries: &[Delivery], offset: Offset) -> Self {
        Self::of(search(deliveries, offset).ok().map(|at| &deliveries[at]))
    }

    pub(crate) fn state(self, now: WallTime) -> JobState {
        match self {
            Self::Running => JobState::Running,
            Self::Ready => JobState::Ready,
            Self::Scheduled(due) if due <= now => JobState::Ready,
            Self::Waiting | Self::Scheduled(_) => JobState::Waiting,
        }
    }
}

/// The activities of a page's messages by offset, without those that are ready.
pub(in crate::partition::messages) struct PageActivity(Vec<(Offset, Activity)>);

impl PageActivity {
    fn of(deliveries: &[Delivery]) -> Self {
        let all = deliveries.iter().map(|it| (it.offset, Activity::of(Some(it))));
        Self(all.filter(|(_, activity)| *activity != Activity::Ready).collect())
    }

    fn without<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = (Offset, Activity)> + 'a {
        let all = self.0.iter().copied();
        all.filter(|entry| other.0.binary_search(entry).is_err())
    }
}

type StepLane = (WorkflowId, u8, LaneId);

#[derive(Debug, Default, PartialEq)]
pub(super) struct StartedJobs {
    /// Scheduled jobs count as waiting here.
    counts: BTreeMap<(StepLane, Activity), u64>,
    /// The scheduled jobs by due time.
    scheduled: BTreeMap<(StepLane, WallTime), u64>,
}

/// `None` unless the job is in a workflow and its message decides its state.
fn step_lane(record: &JobRecord) -> Option<StepLane> {
    let member = record.member.filter(|_| record.known_state().is_none())?;
    Some((member.workflow, member.step, record.position?.lane))
}

impl StartedJobs {
    pub(super) fn set_job(&mut self, record: &JobRecord, pages: &Pages, exists: bool) {
        if let Some((key, position)) = step_lane(record).zip(record.position) {
            let activity = Activity::at(deliveries(pages, position.page()), position.offset);
            self.count(key, activity, exists);
        }
    }

    fn count(&mut self, key: StepLane, mut activity: Activity, exists: bool) {
        if let Activity::Scheduled(due) = activity {
            adjust(&mut self.scheduled, (key, due), 1, exists);
            activity = Activity::Waiting;
        }
        adjust(&mut self.counts, (key, activity), 1, exists);
    }
}

fn deliveries(pages: &Pages, page: Position) -> &[Delivery] {
    pages.get(&page).map_or(&[], |page| page.as_slice())
}

impl MessageTables {
    /// Call it before editing a page, and pass the result to [`Self::recount_page`]. `None` if no counter can
    /// change.
    pub(in crate::partition::messages) fn page_activity(&self, page: Position) -> Option<PageActivity> {
        let (index, lane) = (&self.index, page..=Position::end_of(page.lane));
        let has_jobs =
            !index.steps.started.counts.is_empty() && index.jobs.by_position.range(lane).next().is_some();
        has_jobs.then(|| PageActivity::of(deliveries(&self.pages, page)))
    }

    /// Must come before any job of the page is edited.
    pub(in crate::partition::messages) fn recount_page(&mut self, page: Position, old: &PageActivity) {
        let new = PageActivity::of(deliveries(&self.pages, page));
        // Each changed message first becomes ready, and then takes its new activity.
        let to_ready = old
            .without(&new)
            .map(|(offset, from)| (offset, from, Activity::Ready));
        let from_ready = new.without(old).map(|(offset, to)| (offset, Activity::Ready, to));
        for (offset, from, to) in to_ready.chain(from_ready) {
            let job = self.job_id(Position { offset, ..page });
            if let Some(key) = job.and_then(|id| step_lane(self.job_record(id)?)) {
                self.index.steps.started.count(key, from, false);
                self.index.steps.started.count(key, to, true);
            }
        }
    }

    /// Adds a step's started jobs. It visits the step's lanes, and the due times whose jobs are yet to be
    /// released.
    pub(super) fn count_started(&self, id: WorkflowId, step: u8, now: WallTime, counts: &mut StepCounts) {
        let started = &self.index.steps.started;
        let first = ((id, step, LaneId(0)), Activity::Ready);
        let last = ((id, step, LaneId(u64::MAX)), Activity::Waiting);
        let mut add = |state: JobState, jobs: u64| {
            counts[state as usize] += u32::try_from(jobs).expect("at most WORKFLOW_JOBS_MAX");
        };
        for (&(key @ (_, _, lane), activity), &jobs) in started.counts.range(first..=last) {
            if self.live_lane(lane).is_none() {
                add(JobState::Failed, jobs);
            } else if activity == Activity::Waiting {
                let due = started.scheduled.range((key, WallTime(0))..=(key, now));
                let due: u64 = due.map(|(_, jobs)| jobs).sum();
                add(JobState::Ready, due);
                add(JobState::Waiting, jobs - due);
            } else {
                add(activity.state(now), jobs);
            }
        }
    }
}
