//! Replaying the dead letters of the jobs that match a filter.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::messages::{ResolveLetters, letter_id};
use super::{DeadLetters, Kind};
use crate::api::triage::Action;
use crate::jobs::Jobs;
use crate::jobs::actions::{JobAction, MatchedJobs, Target};
use crate::messages::error::failed;
use crate::messages::records::read::Response;

/// Each lane's replay holds a log entry's worth of payloads.
const CONCURRENT_LANES_MAX: usize = 4;

impl DeadLetters {
    /// Adds the jobs that it replayed to `done`, also if it then fails.
    pub fn replay_jobs<'a>(
        &'a self,
        owner: &'a Jobs,
        jobs: &'a MatchedJobs,
        done: &'a mut u64,
    ) -> Response<'a, ()> {
        let mut by_lane: BTreeMap<_, Vec<&Target>> = BTreeMap::new();
        for target in &jobs.targets {
            by_lane.entry(target.position.lane).or_default().push(target);
        }
        let lanes: Vec<_> = by_lane.into_values().collect();
        Box::pin(async move {
            for lanes in lanes.chunks(CONCURRENT_LANES_MAX) {
                let mut replays = Vec::new();
                for targets in lanes {
                    let replay = move || self.replay_lane(targets);
                    replays.push(owner.count_changes(JobAction::Replay, targets.clone(), replay));
                }
                let results = join_all(replays).await;
                *done += results.iter().flatten().sum::<u64>();
                results.into_iter().try_for_each(|it| it.map(drop))?;
            }
            Ok(())
        })
    }

    fn replay_lane<'a>(&'a self, targets: &[&Target]) -> Response<'a, u64> {
        let mut request = ResolveLetters {
            queue: (Kind::Message, targets[0].queue.queue_id()).into(),
            ids: targets.iter().map(|target| letter_id(target.position)).collect(),
            action: Action::Replay,
        };
        request.ids.sort_unstable();
        Box::pin(async move { self.at_lane(request.ids[0], request).await?.map_err(failed) })
    }
}
