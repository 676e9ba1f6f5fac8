//! Dead letters of every kind: grouping, listing, replaying and discarding.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, try_join};

use super::{Inspector, Kind, Member, Scope};
use crate::api::triage::{Action, ErrorGroup, Filter, Letter, LetterId, SortKey};
use crate::api::{DeadLetterRef, RequestError};
use crate::dead_letters::search::{GroupByPattern, Matches, Search, SearchLetters};
use crate::dead_letters::task::{Source, Task};
use crate::dead_letters::{START, messages};
use crate::lanes::dead_letters::Audience;
use crate::messages::error::failed;
use crate::messages::{Error, ErrorCode, WallTime};
use crate::routing::join::try_join_all;

/// Reads or writes that one request has in flight.
const CONCURRENCY: usize = 8;

/// A cursor that every dead letter follows.
const BEFORE_ALL: SortKey = (WallTime(0), START);

#[derive(Debug)]
pub struct GroupedLetters {
    /// Each group with its queue's kind and name and its key, largest first.
    pub groups: Vec<(Kind, String, u64, ErrorGroup)>,
    pub total: u64,
    pub last_failed: Option<WallTime>,
    /// The search reached its read limit, so there may be more.
    pub truncated: bool,
}

#[derive(Debug)]
pub struct LetterPage {
    pub letters: Vec<Letter>,
    pub next: Option<SortKey>,
}

#[derive(Debug)]
pub struct Resolved {
    pub done: u64,
    pub skipped: u64,
    pub next: Option<SortKey>,
}

impl Member {
    fn may_hold_dead_letters(&self) -> bool {
        self.kind != Kind::Realm || self.is_dead_letter_queue
    }
}

impl Scope<'_> {
    /// Whether the caller may see a task, and has selected its queue or the message queue that it is limited
    /// to.
    pub fn includes_task(&self, task: &Task) -> bool {
        let (caller, kind) = (self.caller, task.kind());
        let origin = task.filter().group.as_deref().filter(|_| kind == Kind::Message);
        let includes = |name| self.includes(kind, task.project(), name);
        caller.can_access(&task.queue) && (includes(&task.queue) || origin.is_some_and(includes))
    }
}

fn merged(search: &Search, parts: Vec<Matches>) -> Matches {
    let mut matches = Matches::default();
    for part in parts {
        matches.merge(search, part);
    }
    matches
}

fn not_found() -> Error {
    Error::new(
        ErrorCode::QueueNotFound,
        "there is no such queue, or realm with dead letters",
    )
}

impl Inspector {
    /// Groups the matching dead letters by queue, origin and error, or the error's pattern.
    pub fn error_groups<'a>(
        &'a self,
        scope: Scope<'a>,
        filter: Filter,
        by_pattern: bool,
    ) -> BoxFuture<'a, Result<GroupedLetters, Error>> {
        Box::pin(async move {
            let mut members = self.members(scope).await?;
            members.retain(Member::may_hold_dead_letters);
            let search = Arc::new(Search {
                filter,
                by_pattern,
                ..Search::default()
            });
            let matches = self.search(&members, &search).await?;
            let by_id: BTreeMap<_, _> = members.iter().map(|member| (member.id, member)).collect();
            let named = matches.groups.into_iter().filter_map(|((queue, key), group)| {
                by_id
                    .get(&queue)
                    .map(|member| (member.kind, member.name.clone(), key, group))
            });
            let mut groups: Vec<_> = named.collect();
            groups.sort_by_key(|(.., group)| Reverse(group.count));
            Ok(GroupedLetters {
                groups,
                total: matches.total,
                last_failed: matches.last_failed,
                truncated: matches.truncated,
            })
        })
    }

    /// Lists the dead letters of the one queue in `scope`, newest first.
    pub fn letters<'a>(
        &'a self,
        scope: Scope<'a>,
        filter: Filter,
        cursor: Option<SortKey>,
        limit: usize,
    ) -> BoxFuture<'a, Result<LetterPage, Error>> {
        Box::pin(async move {
            let search = Search {
                filter,
                newest_first: true,
                cursor,
                limit,
                by_pattern: false,
            };
            let (queue, ids, next, _) = self.page(scope, search).await?;
            let mut letters = Vec::new();
            for ids in ids.chunks(CONCURRENCY) {
                let reads = ids
                    .iter()
                    .map(|id| self.dead_letters.read((queue.kind, queue.id), *id));
                letters.extend(try_join_all(reads).await?.into_iter().flatten());
            }
            Ok(LetterPage { letters, next })
        })
    }

    /// Replays or discards up to `limit` dead letters of the one queue in `scope`, oldest first.
    ///
    /// Each is resolved atomically. After an error some may be done, and a retry does the rest.
    pub fn resolve<'a>(
        &'a self,
        scope: Scope<'a>,
        filter: Filter,
        cursor: Option<SortKey>,
        limit: usize,
        action: Action,
    ) -> BoxFuture<'a, Result<Resolved, RequestError>> {
        Box::pin(async move {
            let search = Search {
                filter,
                newest_first: false,
                cursor,
                limit,
                by_pattern: false,
            };
            let (queue, mut ids, mut next, truncated) = self.page(scope, search).await.map_err(failed)?;
            // The sort is stable, which keeps the order within each lane.
            ids.sort_by_key(|id| id.lane);
            let lanes: Vec<_> = ids.chunk_by(|a, b| a.lane == b.lane).map(<[_]>::to_vec).collect();
            let mut done = 0;
            for lanes in lanes.chunks(CONCURRENCY) {
                let resolved = try_join_all(lanes.iter().map(|ids| self.resolve_lane(&queue, ids, action)));
                done += resolved.await?.iter().sum::<u64>();
            }
            if truncated && done > 0 {
                // The unread dead letters may be older than those just resolved, so the next call searches
                // from the same place.
                next = Some(cursor.unwrap_or(BEFORE_ALL));
            } else if truncated && next.is_none() {
                return Err(failed(Error::new(
                    ErrorCode::InvalidRequest,
                    "the search reached its read limit, so matching dead letters may remain: start a task instead",
                )));
            }
            Ok(Resolved {
                done,
                skipped: (ids.len() as u64).saturating_sub(done),
                next,
            })
        })
    }

    /// Where the dead letters of the one queue in `scope` are. For a message queue, that may be its
    /// dead-letter queue.
    pub async fn dead_letter_source(&self, scope: Scope<'_>) -> Result<Source, Error> {
        let mut members = self.members(scope).await?;
        members.retain(Member::may_hold_dead_letters);
        let (mut member, mut origin) = (members.pop().ok_or_else(not_found)?, None);
        if !members.is_empty() {
            return Err(Error::new(
                ErrorCode::InvalidRequest,
                "queues of several kinds have this name: give its kind",
            ));
        }
        let policy = member
            .row
            .as_ref()
            .and_then(|row| row.settings.dead_letter.as_ref());
        if let Some(target) = policy
            .map(|policy| policy.queue.queue_id())
            .filter(|_| !member.is_dead_letter_queue)
        {
            let mut all = self.members(Scope { name: None, ..scope }).await?.into_iter();
            origin = Some(member.name);
            member = all.find(|member| member.id == target).ok_or_else(not_found)?;
        }
        Ok(Source {
            kind: member.kind,
            name: member.name,
            project: scope.caller.project().to_owned(),
            id: member.id,
            origin,
        })
    }

    /// Ids from a client act only through this search, so they cannot reach another queue's messages.
    /// The flag tells whether the search stopped at its read limit.
    async fn page(
        &self,
        scope: Scope<'_>,
        search: Search,
    ) -> Result<(Member, Vec<LetterId>, Option<SortKey>, bool), Error> {
        let mut members = self.members(scope).await?.into_iter();
        let queue = members
            .find(Member::may_hold_dead_letters)
            .ok_or_else(not_found)?;
        let search = Arc::new(search);
        let matches = if search.newest_first || queue.kind == Kind::Realm {
            self.search(std::slice::from_ref(&queue), &search).await?
        } else {
            self.search_oldest(&queue, &search).await?
        };
        let (ids, next) = matches.page(&search);
        Ok((queue, ids, next, matches.truncated))
    }

    /// Asks each partition for a little more than its even part of the page, and for more only if that falls
    /// short.
    async fn search_oldest(&self, queue: &Member, search: &Search) -> Result<Matches, Error> {
        let partitions = self.router.partition_ids().len();
        let mut each = search.clone();
        each.limit = search.limit.min((search.limit * 3).div_ceil(partitions * 2));
        loop {
            let parts = self
                .search_parts(std::slice::from_ref(queue), &Arc::new(each.clone()))
                .await?;
            let known_to = parts.iter().filter_map(|part| part.page_end(&each)).min();
            let matches = merged(search, parts);
            let end = matches.page_end(search);
            let is_whole = known_to.is_none_or(|known_to| end.is_some_and(|end| end <= known_to));
            if is_whole || matches.truncated || each.limit == search.limit {
                return Ok(matches);
            }
            each.limit = search.limit.min(each.limit * 4);
            each.filter.until = end.map(|(time, _)| time).or(each.filter.until);
        }
    }

    async fn search(&self, members: &[Member], search: &Arc<Search>) -> Result<Matches, Error> {
        Ok(merged(search, self.search_parts(members, search).await?))
    }

    async fn search_parts(&self, members: &[Member], search: &Arc<Search>) -> Result<Vec<Matches>, Error> {
        let (router, host) = (&*self.router, &*self.dead_letters);
        if search.by_pattern {
            let holders = members.iter().map(|member| (member.kind, member.id)).collect();
            let request = GroupByPattern(holders, search.filter.clone());
            let parts = router.read_available(|route| {
                router.at_route_with(host, router.leader_deadline(), route, request.clone())
            });
            return Ok(Box::pin(parts).await?);
        }
        let (of_lanes, others): (Vec<_>, Vec<_>) =
            members.iter().partition(|member| member.kind == Kind::Lane);
        let of_lanes = SearchLetters {
            queues: of_lanes.iter().map(|member| member.id).collect(),
            search: Arc::clone(search),
        };
        let others = SearchLetters::<messages::MessageHolder> {
            queues: others
                .iter()
                .map(|member| (member.kind, member.id).into())
                .collect(),
            search: Arc::clone(search),
        };
        let parts = router.read_available(|route| {
            let deadline = router.leader_deadline();
            try_join(
                router.at_route_with(host, deadline, route, of_lanes.clone()),
                router.at_route_with(host, deadline, route, others.clone()),
            )
        });
        Ok(parts.await?.into_iter().flat_map(<[Matches; 2]>::from).collect())
    }

    /// Resolves dead letters of one lane in the given order, and returns how many still existed.
    async fn resolve_lane(
        &self,
        queue: &Member,
        ids: &[LetterId],
        action: Action,
    ) -> Result<u64, RequestError> {
        if queue.kind == Kind::Lane {
            let audience = Audience::FailedGroup;
            let mut resolved = 0;
            for row in ids.iter().map(|id| DeadLetterRef::Row(id.row())) {
                resolved += match action {
                    Action::Replay => {
                        let replay =
                            self.lanes
                                .replay_with(None, row, crate::Destination::default(), audience);
                        u64::from(replay.await?.is_some())
                    }
                    Action::Discard => self.lanes.delete_dead_letters(None, row).await?,
                };
            }
            return Ok(resolved);
        }
        let request = messages::ResolveLetters {
            queue: (queue.kind, queue.id).into(),
            ids: ids.to_vec(),
            action,
        };
        self.dead_letters.at_lane(ids[0], request).await?.map_err(failed)
    }
}
