//! Routes: the values that tie a request to the slot table that chose its partition.

use std::ops::Deref;
use std::sync::Arc;

use laneway_core::ids::{PartitionId, Slot};
use laneway_core::slots::SlotTable;

use crate::api::{ErrorCode, RequestError};

/// The version that a request for a Raft group as such carries. No split makes it outdated.
pub(super) const ANY_VERSION: u16 = u16::MAX;

/// One version of the slot table. Routes from the same version never overlap, and together they cover every
/// slot.
#[derive(Clone, Debug)]
pub(crate) struct RouteTable(pub(super) Arc<SlotTable>);

/// A partition, with the version of the slot table that chose it. The partition rejects the route once it has
/// been split.
///
/// Routes of one table sort by partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Route {
    partition: PartitionId,
    /// The table's partition count, which grows with each split.
    version: u16,
}

/// The destination of a request that some callers send by route and others to a group, such as a pop's claim.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Target {
    /// The slots that the route's table gave the partition.
    Route(Route),
    /// Whichever slots the partition has when the request arrives.
    Group(PartitionId),
}

/// The error of a request that was sent by [`Route`].
///
/// It has no `From` conversion into `E`, so `?` cannot pass an outdated route on to a client by accident.
#[derive(Debug)]
pub(crate) enum RouteError<E = RequestError> {
    /// The partition was split after this version of the table. The client gets `error` if the request is not
    /// routed again.
    Outdated {
        version: u16,
        error: E,
    },
    Failed(E),
}

impl RouteTable {
    /// The route to the partition that owns `slot`.
    pub(crate) fn route(&self, slot: Slot) -> Route {
        self.route_to(self.owner(slot))
    }

    /// The routes to all partitions, in order.
    pub(crate) fn routes(&self) -> impl ExactSizeIterator<Item = Route> + use<> {
        let version = self.count();
        self.ids().map(move |partition| Route { partition, version })
    }

    /// The routes to `origin` and to the partitions that were split from it, in order. A lease or dead letter
    /// that `origin` created is in one of them.
    pub(crate) fn family_routes(&self, origin: PartitionId) -> Vec<Route> {
        let family = self.family(origin).into_iter();
        family.map(|partition| self.route_to(partition)).collect()
    }

    fn route_to(&self, partition: PartitionId) -> Route {
        let version = self.count();
        Route { partition, version }
    }
}

impl Deref for RouteTable {
    type Target = SlotTable;

    fn deref(&self) -> &SlotTable {
        &self.0
    }
}

impl Route {
    pub(crate) fn partition(self) -> PartitionId {
        self.partition
    }
}

impl Target {
    pub(crate) fn partition(self) -> PartitionId {
        match self {
            Self::Route(route) => route.partition,
            Self::Group(partition) => partition,
        }
    }

    /// The table version that the request carries to the leader.
    pub(super) fn version(self) -> u16 {
        match self {
            Self::Route(route) => route.version,
            Self::Group(_) => ANY_VERSION,
        }
    }
}

impl RouteError {
    /// Classifies the error of a request that carried `version`. Only nodes know the code `wrong_partition`,
    /// so it becomes `retry`.
    pub(super) fn new(version: u16, error: RequestError) -> Self {
        if !error.is(ErrorCode::WrongPartition) {
            return Self::Failed(error);
        }
        let error = RequestError::of(error.class, ErrorCode::Retry, error.message);
        Self::Outdated { version, error }
    }
}

impl<E> RouteError<E> {
    pub(crate) fn error(&self) -> &E {
        let (Self::Outdated { error, .. } | Self::Failed(error)) = self;
        error
    }

    /// The error for the client, once the caller has decided not to route the request again.
    pub(crate) fn into_error(self) -> E {
        let (Self::Outdated { error, .. } | Self::Failed(error)) = self;
        error
    }

    /// The version of the table that was rejected, if the route is outdated.
    pub(crate) fn outdated_version(&self) -> Option<u16> {
        match self {
            Self::Outdated { version, .. } => Some(*version),
            Self::Failed(_) => None,
        }
    }

    /// Changes the error for the client. An outdated route stays outdated.
    pub(crate) fn map<F>(self, change: impl FnOnce(E) -> F) -> RouteError<F> {
        match self {
            Self::Outdated { version, error } => RouteError::Outdated {
                version,
                error: change(error),
            },
            Self::Failed(error) => RouteError::Failed(change(error)),
        }
    }
}

impl<E> From<E> for RouteError<E> {
    fn from(error: E) -> Self {
        Self::Failed(error)
    }
}
