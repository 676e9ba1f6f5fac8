//! Stream queries, which the catalog holds, and claims of idle lanes. A cycle is an ordinary transaction.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::try_join_all;
use laneway_core::command::Command;
use laneway_core::ids::{LaneId, LeaseId, PartitionId};
use laneway_core::registry::{Entry, Write, WriteError, tables::STREAM_QUERIES};
use laneway_core::reply::Reply;
use laneway_core::state::{ClaimStatus, IdleClaim, StateCommand, StateReply, StreamScope};
use laneway_core::time::WallTime;
use laneway_replica::Replicas;
use laneway_replica::partition::{Ask, Running};
use laneway_storage::codec;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::{Response, StateStore};
use crate::api::{ErrorClass, ErrorCode, RequestError};
use crate::quotas::DEFAULT_PROJECT;
use crate::registry::Registry;
use crate::routing::{AtLeader, RouteError, RouteTable, unexpected, unreadable};

/// A registered query. This is a stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    pub name: String,
    pub source_queue: String,
    pub sink_queue: Option<String>,
    pub config_hash: String,
    /// The revision of the catalog entry that created or last reset it. That entry itself stores 0.
    pub generation: u64,
}

impl Query {
    /// A UUID of version 8, which stays with the name.
    pub fn id_of(name: &str) -> u128 {
        xxh3_128(name.as_bytes()) & !(0xf << 76 | 0x3 << 62) | 0x8 << 76 | 0x2 << 62
    }

    pub fn scope(&self, lane: LaneId) -> StreamScope {
        StreamScope {
            query: short_id(&self.name),
            generation: self.generation,
            lane,
        }
    }

    fn of(entry: &Entry) -> Result<Self, RequestError> {
        let mut query: Self = codec::decode(&entry.value).map_err(|error| unreadable(&error))?;
        if query.generation == 0 {
            query.generation = entry.revision;
        }
        Ok(query)
    }
}

fn short_id(name: &str) -> u64 {
    u64::try_from(Query::id_of(name) >> 64).expect("64 bits are left")
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Registration {
    Fresh,
    Known,
    Reset,
    /// The stored query has another hash, and no reset was asked for.
    Mismatch,
}

#[derive(Debug)]
pub struct ClaimedLanes {
    pub lease_id: LeaseId,
    /// The earliest time among the partitions, on the clock that stamps messages.
    pub now: WallTime,
    /// Each lane's status and name. One that is left out is missing.
    pub lanes: BTreeMap<LaneId, (ClaimStatus, String)>,
}

impl<'a> StateStore<'a> {
    /// Linearizable, so that no cycle writes to a generation that has been reset.
    pub fn query(self, id: u128) -> Response<'a, Option<Query>> {
        Box::pin(async move { self.entry(id).await?.as_ref().map(Query::of).transpose() })
    }

    /// All queries, by name.
    pub fn queries(self) -> Response<'a, Vec<Query>> {
        Box::pin(async move {
            self.registry().sync(STREAM_QUERIES).await?;
            let entries = self.registry().entries(STREAM_QUERIES);
            let mut queries = entries
                .iter()
                .map(|(_, entry)| Query::of(entry))
                .collect::<Result<Vec<_>, _>>()?;
            queries.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(queries)
        })
    }

    /// `may_change` is asked about the stored query, if there is one. The generation of `query` is ignored.
    pub async fn register<E: From<RequestError>>(
        self,
        mut query: Query,
        reset: bool,
        may_change: impl Fn(&Query) -> Result<(), E>,
    ) -> Result<Registration, E> {
        let key = Query::id_of(&query.name);
        let registration = loop {
            let entry = self.entry(key).await?;
            let stored = entry.as_ref().map(Query::of).transpose()?;
            stored.iter().try_for_each(&may_change)?;
            let registration;
            (registration, query.generation) = match &stored {
                None => (Registration::Fresh, 0),
                Some(stored) if stored.config_hash == query.config_hash => {
                    (Registration::Known, stored.generation)
                }
                Some(_) if reset => (Registration::Reset, 0),
                Some(_) => return Ok(Registration::Mismatch),
            };
            let (value, revision) = (
                codec::encode(&query).into(),
                entry.map_or(0, |entry| entry.revision),
            );
            if stored.as_ref() == Some(&query) || self.write_query(key, Some(value), revision).await? {
                break registration;
            }
        };
        // Every registration does this, so state that a partition could not drop now goes with the next one.
        if let Some(query) = self
            .registry()
            .get(STREAM_QUERIES, key)
            .as_ref()
            .map(Query::of)
            .transpose()?
            && let Err(error) = self.drop_state(&query.name, query.generation).await
        {
            tracing::debug!(%error, "the earlier state of a stream stays for now");
        }
        Ok(registration)
    }

    /// Deletes a query with its state. Returns whether it was registered. Repeat it after an error.
    pub fn delete_query(self, name: &'a str) -> Response<'a, bool> {
        Box::pin(async move {
            let (key, mut existed) = (Query::id_of(name), false);
            loop {
                // Read first, so that a query that is registered again meanwhile has a later generation.
                let revision = self.registry().revision(STREAM_QUERIES);
                let Some(entry) = self.entry(key).await? else {
                    return self.drop_state(name, revision + 1).await.map(|()| existed);
                };
                existed |= self.write_query(key, None, entry.revision).await?;
            }
        })
    }

    /// Leases those of `lanes` on which `group` has nothing left to do.
    pub fn claim_idle(
        self,
        queue: &'a str,
        group: &'a str,
        lanes: &'a [LaneId],
        lease_ms: u64,
    ) -> Response<'a, ClaimedLanes> {
        Box::pin(async move {
            let lease_id = LeaseId::new(self.now(), PartitionId::CATALOG, rand::random());
            let mut claimed = ClaimedLanes {
                lease_id,
                now: self.now(),
                lanes: BTreeMap::new(),
            };
            let Some(queue) = self.0.lanes.known_queue(queue).map(|row| row.id) else {
                return Ok(claimed);
            };
            let claim_all = |table: RouteTable| {
                let mut by_route: BTreeMap<_, Vec<LaneId>> = BTreeMap::new();
                for lane in lanes {
                    by_route.entry(table.route(lane.slot())).or_default().push(*lane);
                }
                try_join_all(by_route.into_iter().map(|(route, lanes)| async move {
                    let claim = IdleClaim {
                        lease_id,
                        queue,
                        group: group.to_owned(),
                        lanes: lanes.clone(),
                        lease_ms,
                    };
                    Ok::<_, RouteError>((
                        lanes,
                        self.0.lanes.router.at_route(route, ClaimIdle(claim)).await?,
                    ))
                }))
            };
            for (lanes, (now, statuses)) in self.0.lanes.router.routed(claim_all).await? {
                claimed.now = claimed.now.min(now);
                claimed.lanes.extend(lanes.into_iter().zip(statuses));
            }
            Ok(claimed)
        })
    }

    fn registry(self) -> Registry {
        Registry {
            router: self.0.lanes.router.clone(),
        }
    }

    fn entry(self, id: u128) -> Response<'a, Option<Entry>> {
        Box::pin(async move {
            self.registry().sync(STREAM_QUERIES).await?;
            Ok(self.registry().get(STREAM_QUERIES, id))
        })
    }

    /// Returns false if the entry no longer has this revision.
    fn write_query(self, key: u128, value: Option<Bytes>, revision: u64) -> Response<'a, bool> {
        Box::pin(async move {
            let old = self.registry().get(STREAM_QUERIES, key);
            let old = old.map_or(0, |entry| entry.value.len());
            let added = value.as_ref().map_or(0, Bytes::len).saturating_sub(old);
            let _reserved = self
                .0
                .lanes
                .quotas
                .admit_definition(DEFAULT_PROJECT, added as u64)
                .await?;
            let write = Write {
                table: STREAM_QUERIES,
                key,
                value,
                if_revision: Some(revision),
                ttl_seconds: None,
            };
            match self.registry().write(write).await? {
                Ok(()) => Ok(true),
                Err(WriteError::Conflict) => Ok(false),
                Err(error) => {
                    let message = format!("the query cannot be registered: {error}");
                    Err(RequestError::of(
                        ErrorClass::Overloaded,
                        ErrorCode::LimitReached,
                        message,
                    ))
                }
            }
        })
    }

    fn drop_state(self, name: &str, generation: u64) -> Response<'a, ()> {
        let request = DropState {
            query: short_id(name),
            generation,
        };
        Box::pin(async move {
            while self
                .0
                .lanes
                .router
                .ask_all(request.clone())
                .await?
                .contains(&true)
            {}
            Ok(())
        })
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClaimIdle(IdleClaim);

impl AtLeader for ClaimIdle {
    const WRITES: bool = true;
    type Answer = (WallTime, Vec<(ClaimStatus, String)>);

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<Self::Answer, RequestError> {
        let bytes = size_of_val(&self.0.lanes[..]);
        match propose(replicas, group, StateCommand::Claim(self.0), bytes).await? {
            Reply::State(StateReply::Claimed(now, statuses)) => Ok((now.wall, statuses)),
            reply => Err(unexpected(&reply)),
        }
    }
}

/// Deletes some of a query's state from before a generation. The response says whether more may be left.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DropState {
    query: u64,
    generation: u64,
}

impl AtLeader for DropState {
    const WRITES: bool = true;
    type Answer = bool;

    async fn run(self, replicas: &Replicas, group: PartitionId) -> Result<bool, RequestError> {
        let Self { query, generation } = self;
        let has_some = move |running: &Running| {
            running
                .machine
                .stale_stream_state(query, generation)
                .next()
                .is_some()
        };
        if !replicas.own_partition(group)?.look_linear(has_some).await? {
            return Ok(false);
        }
        let reply = propose(
            replicas,
            group,
            StateCommand::DropStreamState { query, generation },
            0,
        )
        .await?;
        Ok(reply == Reply::Swept { more: true })
    }
}

async fn propose(
    replicas: &Replicas,
    group: PartitionId,
    command: StateCommand,
    bytes: usize,
) -> Result<Reply, RequestError> {
    let ask = Ask::Command(Command::State(command), Bytes::new());
    Ok(replicas.own_partition(group)?.ask(ask, bytes).await?.answer)
}
