//! Replaying the dead letters of the jobs that match a filter.

use std::collections::BTreeMap;

use futures_util::future::join_all;

use super::messages::{ResolveLetters, letter_id};
use super::{DeadLetters, Kind};
use crate::api::triage::Action;
use crate::messages::jobs::actions::MatchedJobs;
use crate::messages::jobs::errors::failed;
use crate::messages::jobs::records::Response;

/// Each lane's replay holds a log entry's worth of payloads.
const CONCURRENT_LANES_MAX: usize = 4;

impl DeadLetters {
    /// Adds the jobs that it replayed to `done`, also if it then fails.
    #[doc(hidden)]
    pub fn replay_jobs<'a>(&'a self, jobs: &'a MatchedJobs, done: &'a mut u64) -> Response<'a, ()> {
        let mut by_lane = BTreeMap::new();
        for (queue, position) in &jobs.messages {
            let request = by_lane.entry(position.lane).or_insert_with(|| ResolveLetters {
                queue: (Kind::Message, queue.queue_id()).into(),
                ids: Vec::new(),
                action: Action::Replay,
            });
            request.ids.push(letter_id(*position));
        }
        let mut requests: Vec<ResolveLetters> = by_lane.into_values().collect();
        Box::pin(async move {
            for requests in requests.chunks_mut(CONCURRENT_LANES_MAX) {
                let (mut replays, mut outcome) = (Vec::new(), Ok(()));
                for request in requests {
                    request.ids.sort_unstable();
                    replays.push(self.at_lane(request.ids[0], request.clone()));
                }
                for result in join_all(replays).await {
                    match result.and_then(|replayed| replayed.map_err(failed)) {
                        Ok(count) => *done += count,
                        Err(error) => outcome = Err(error),
                    }
                }
                outcome?;
            }
            Ok(())
        })
    }
}
