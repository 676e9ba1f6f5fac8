//! The durable subscriptions of tyo-mq realms.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::queues::Figures;
use super::{Inspector, Kind, Scope};
use crate::access::Principal;
use crate::messages::Error;
use crate::messages::subscriptions::realm::RealmSubscription;
use crate::registry::Registry;

type Subscriptions = Vec<(RealmSubscription, Figures)>;

impl Inspector {
    /// A realm's durable subscriptions with their backlogs, in no particular order.
    pub fn realm_subscriptions<'a>(
        &'a self,
        caller: &'a Principal,
        realm: &'a str,
    ) -> BoxFuture<'a, Result<Subscriptions, Error>> {
        Box::pin(async move {
            let scope = Scope {
                caller,
                kind: Some(Kind::Realm),
                name: Some(realm),
            };
            let members = self.members(scope).await?;
            let (figures, _) = self.measure(&members, false).await?;
            let registry = Registry {
                router: Arc::clone(&self.router),
            };
            let described = members.iter().zip(figures).filter_map(|(member, figures)| {
                let format = self.messages.realm_format.get()?;
                Some((format.subscription(&registry, member.row.as_ref()?)?, figures))
            });
            Ok(described.collect())
        })
    }
}
