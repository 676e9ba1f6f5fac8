//! Dead letters of every kind: grouping, listing, replaying and discarding.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::{BoxFuture, try_join_all};
use laneway_core::ids::LaneId;

use super::{Inspector, Kind, Member, Scope};
use crate::lanes::triage as lanes;
use crate::messages::triage::{self as messages, Holder};
use crate::messages::{Error, ErrorCode, WallTime};
use crate::routing::RouteTable;
use crate::triage::{Action, ErrorGroup, Filter, Letter, LetterId, Matches, Search, SortKey};

/// Reads or writes that one request has in flight.
const CONCURRENCY: usize = 8;

/// A cursor that every dead letter follows.
const BEFORE_ALL: SortKey = (
    WallTime(0),
    LetterId {
        lane: LaneId(0),
        number: 0,
    },
);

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

    fn holder(&self) -> Holder {
        Holder {
            id: self.id,
            is_realm: self.kind == Kind::Realm,
        }
    }
}

impl Inspector {
    /// Groups the matching dead letters by queue, origin and error.
    pub fn error_groups<'a>(
        &'a self,
        scope: Scope<'a>,
        filter: Filter,
    ) -> BoxFuture<'a, Result<GroupedLetters, Error>> {
        Box::pin(async move {
            let mut members = self.members(scope).await?;
            members.retain(Member::may_hold_dead_letters);
            let matches = self
                .search(
                    &members,
                    &Arc::new(Search {
                        filter,
                        ..Search::default()
                    }),
                )
                .await?;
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
            let (queue, ids, next, _) = self
                .page(
                    scope,
                    Search {
                        filter,
                        newest_first: true,
                        cursor,
                        limit,
                    },
                )
                .await?;
            let mut letters = Vec::new();
            for ids in ids.chunks(CONCURRENCY) {
                letters.extend(
                    try_join_all(ids.iter().map(|id| self.read(&queue, *id)))
                        .await?
                        .into_iter()
                        .flatten(),
                );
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
    ) -> BoxFuture<'a, Result<Resolved, Error>> {
        Box::pin(async move {
            let (queue, mut ids, mut next, truncated) = self
                .page(
                    scope,
                    Search {
                        filter,
                        newest_first: false,
                        cursor,
                        limit,
                    },
                )
                .await?;
            // The sort is stable, which keeps the order within each lane.
            ids.sort_by_key(|id| id.lane);
            let lanes: Vec<_> = ids.chunk_by(|a, b| a.lane == b.lane).map(<[_]>::to_vec).collect();
            let mut done = 0;
            for lanes in lanes.chunks(CONCURRENCY) {
                done += try_join_all(lanes.iter().map(|ids| self.resolve_lane(&queue, ids, action)))
                    .await?
                    .iter()
                    .sum::<u64>();
            }
            if truncated && done > 0 {
                // The unread dead letters may be older than those just resolved, so the next call searches from the same place.
                next = Some(cursor.unwrap_or(BEFORE_ALL));
            } else if truncated && next.is_none() {
                return Err(Error::new(
                    ErrorCode::InvalidRequest,
                    "the search reached its read limit, so matching dead letters may remain: resolve others first, or start a redrive",
                ));
            }
            Ok(Resolved {
                done,
                skipped: (ids.len() as u64).saturating_sub(done),
                next,
            })
        })
    }

    /// Ids from a client act only through this search, so they cannot reach another queue's messages.
    /// The flag tells whether the search stopped at its read limit.
    async fn page(
        &self,
        scope: Scope<'_>,
        search: Search,
    ) -> Result<(Member, Vec<LetterId>, Option<SortKey>, bool), Error> {
        let queue = self
            .members(scope)
            .await?
            .into_iter()
            .find(Member::may_hold_dead_letters);
        let queue = queue.ok_or_else(|| {
            Error::new(
                ErrorCode::QueueNotFound,
                "there is no such queue, or realm with dead letters",
            )
        })?;
        let search = Arc::new(search);
        let matches = self.search(std::slice::from_ref(&queue), &search).await?;
        let (ids, next) = matches.page(&search);
        Ok((queue, ids, next, matches.truncated))
    }

    async fn search(&self, members: &[Member], search: &Arc<Search>) -> Result<Matches, Error> {
        let (of_lanes, others): (Vec<_>, Vec<_>) =
            members.iter().partition(|member| member.kind == Kind::Lane);
        let of_lanes = lanes::SearchLetters {
            queues: of_lanes.iter().map(|member| member.id).collect(),
            search: Arc::clone(search),
        };
        let others = messages::SearchLetters {
            queues: others.iter().map(|member| member.holder()).collect(),
            search: Arc::clone(search),
        };
        let (of_lanes, others) =
            tokio::try_join!(self.router.ask_all(of_lanes), self.router.ask_all(others))?;
        let mut matches = Matches::default();
        for part in of_lanes.into_iter().chain(others) {
            matches.merge(search, part);
        }
        Ok(matches)
    }

    async fn read(&self, queue: &Member, id: LetterId) -> Result<Option<Letter>, Error> {
        let router = &*self.router;
        let read = move |table: RouteTable| async move {
            let (deadline, route) = (router.leader_deadline(), table.route(id.lane.slot()));
            if queue.kind == Kind::Lane {
                return router
                    .at_route_with(&*self.lanes, deadline, route, lanes::ReadLetter(id))
                    .await;
            }
            let request = messages::ReadLetter(queue.holder(), id);
            router
                .at_route_with(&*self.messages, deadline, route, request)
                .await
        };
        Ok(router.routed(read).await?)
    }

    async fn resolve_lane(&self, queue: &Member, ids: &[LetterId], action: Action) -> Result<u64, Error> {
        if queue.kind == Kind::Lane {
            return Ok(self.lanes.resolve_letters(ids, action).await?);
        }
        let router = &*self.router;
        let resolve = move |table: RouteTable| async move {
            let request = messages::ResolveLetters {
                queue: queue.holder(),
                ids: ids.to_vec(),
                action,
            };
            let route = table.route(ids[0].lane.slot());
            router
                .at_route_with(&*self.messages, router.leader_deadline(), route, request)
                .await
        };
        router.routed(resolve).await?
    }
}
