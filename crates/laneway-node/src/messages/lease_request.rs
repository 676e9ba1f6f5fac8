//! The one lease request of a gateway or dispatcher, and the peer verb that carries it.

use laneway_core::internal::controls::Grant;
use laneway_core::internal::jobs::{Confirms, Recipient};
use laneway_raft::FeatureLevel;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::lease::{Counted, GrantedLease, Lease, LeaseBy, LeaseFor};
use crate::routing::{Route, RouteError, Router, Target};
use crate::waiting::context::ReceiveContext;

/// The verbs that carry a lease, with what they can say of its worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum LeaseVerb {
    /// `Lease`, `GrantedLease` and `Dispatch`.
    Plain,
    /// `LeaseBy` and `DispatchBy`.
    By(Box<str>),
    /// `LeaseFor` and `DispatchFor`.
    For(Recipient),
}

impl LeaseVerb {
    /// The oldest verb that says as much of `context` as `level` allows.
    pub(super) fn choose(level: FeatureLevel, context: &ReceiveContext, expires_at_once: bool) -> Self {
        let worker = context
            .worker
            .as_ref()
            .filter(|_| level >= FeatureLevel::RELEASE_0_5);
        let name = worker.map(|worker| worker.name());
        // A lease of no length cannot be confirmed.
        if context.confirms != Confirms::Nothing && !expires_at_once && level >= FeatureLevel::RELEASE_0_6 {
            let confirms = if level >= FeatureLevel::RELEASE_0_8 {
                context.confirms.clone()
            } else {
                Confirms::Last
            };
            return Self::For(Recipient { name, confirms });
        }
        name.map_or(Self::Plain, Self::By)
    }
}

/// Where a lease goes.
#[derive(Clone, Copy, Debug)]
pub(super) enum Destination {
    Free(Target),
    Granted(Route, Grant),
}

#[derive(Clone, Debug)]
pub(super) struct LeaseRequest {
    pub(super) lease: Lease,
    pub(super) verb: LeaseVerb,
}

impl LeaseRequest {
    /// Asks the partition's leader once, without waiting for an election.
    pub(super) async fn send(self, router: &Router, to: Destination) -> Result<Counted, RouteError> {
        let Self { lease, verb } = self;
        let host = &*router.replicas;
        let now = Instant::now();
        let (target, grant) = match to {
            Destination::Free(target) => (target, None),
            Destination::Granted(route, grant) => (Target::Route(route), Some(grant)),
        };
        match (verb, to) {
            (LeaseVerb::For(worker), _) => {
                router
                    .at_target(host, now, target, LeaseFor(lease, grant, worker))
                    .await
            }
            (LeaseVerb::By(name), _) => {
                router
                    .at_target(host, now, target, LeaseBy(lease, grant, name))
                    .await
            }
            (LeaseVerb::Plain, Destination::Granted(route, grant)) => {
                router.at_route_by(now, route, GrantedLease(lease, grant)).await
            }
            // This verb has no count, which only a dispatcher needs.
            (LeaseVerb::Plain, Destination::Free(_)) => {
                Ok((0, router.at_target(host, now, target, lease).await?))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::waiting::workers::Worker;

    #[test]
    fn verb_says_only_what_the_feature_level_allows() {
        let by = || LeaseVerb::By("host:7".into());
        let confirming = |name: Option<&str>| {
            LeaseVerb::For(Recipient {
                name: name.map(Box::from),
                confirms: Confirms::Last,
            })
        };
        for (level, is_named, confirms_start, expires_at_once, verb) in [
            (FeatureLevel::RELEASE_0_4, true, true, false, LeaseVerb::Plain),
            (FeatureLevel::RELEASE_0_5, false, true, false, LeaseVerb::Plain),
            (FeatureLevel::RELEASE_0_5, true, true, false, by()),
            (FeatureLevel::RELEASE_0_6, true, false, false, by()),
            (FeatureLevel::RELEASE_0_6, true, true, true, by()),
            (FeatureLevel::RELEASE_0_6, false, true, false, confirming(None)),
            (
                FeatureLevel::RELEASE_0_6,
                true,
                true,
                false,
                confirming(Some("host:7")),
            ),
            (FeatureLevel::RELEASE_0_7, false, false, false, LeaseVerb::Plain),
        ] {
            let worker = Worker {
                host: "host".to_owned(),
                pid: Some(7),
                id: "id".to_owned(),
                concurrency: None,
            };
            let context = ReceiveContext {
                worker: is_named.then(|| worker.into()),
                confirms: if confirms_start {
                    Confirms::Declared(Vec::new())
                } else {
                    Confirms::Nothing
                },
                ..ReceiveContext::default()
            };
            assert_eq!(LeaseVerb::choose(level, &context, expires_at_once), verb);
        }
    }
}
