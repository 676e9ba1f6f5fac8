//! SUBSCRIBE and UNSUBSCRIBE.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use tokio::task::JoinHandle;

use super::Session;
use crate::delivery::{self, Command, Commands};
use crate::directory::{Directory, Registration};
use crate::error::Result;
use crate::fields::Fields;
use crate::peers::Change;
use crate::store::retry;
use crate::subscription::Subscription;

pub(super) struct Active {
    pub(super) subscription: Arc<Subscription>,
    delivery: Option<(Commands, JoinHandle<()>)>,
}

impl Active {
    /// Returns the delivery task, which ends once its last log entries have committed.
    pub(super) fn stop(&mut self) -> Option<JoinHandle<()>> {
        let (commands, task) = self.delivery.take()?;
        let _ = commands.send(Command::Stop);
        Some(task)
    }
}

impl Session {
    pub(super) async fn subscribe(&mut self, fields: Fields) -> Result<()> {
        let (broker, client) = (Arc::clone(&self.broker), Arc::clone(&self.client));
        let name = self.consumer_name(fields.name(&["consumer"])?);
        let subscription = Arc::new(Subscription::parse(
            fields,
            &self.realm,
            name.clone(),
            broker.options.ack_timeout,
        )?);
        self.check_room()?;
        if subscription.durable && !broker.store.contains(subscription.id()) {
            self.check_may_store().await?;
        }
        self.register_consumer(&name, None).await?;
        // A plain subscription has a queue if it was durable, or got guaranteed messages while offline.
        let mut queue = None;
        if subscription.durable || broker.store.contains(subscription.id()) {
            queue = Some(retry(|| broker.store.save(&subscription)).await?);
        }
        let mut directory = broker.directory();
        let (id, events) = (&subscription.consumer_id, [subscription.key()]);
        let payload = json!({"name": name, "id": id, "socket": client.id, "events": events, "online": true});
        let active = self.activate(&mut directory, &subscription);
        match &active.delivery {
            Some((commands, _)) => drop(commands.send(Command::Update(Arc::clone(&subscription)))),
            None => {
                active.delivery = queue.map(|queue| {
                    delivery::spawn(Arc::clone(&broker), client, Arc::clone(&subscription), queue)
                })
            }
        }
        self.notify_producers(
            directory.realm(&self.realm),
            |producer| subscription.follows(producer),
            "SUBSCRIBE-TO",
            &payload,
        );
        Ok(())
    }

    /// Routes the subscription to this socket, in place of its earlier options.
    pub(super) fn activate(
        &mut self,
        directory: &mut Directory,
        subscription: &Arc<Subscription>,
    ) -> &mut Active {
        let id = subscription.id();
        let old = self.subscriptions.remove(&id);
        if old.as_ref().is_none_or(|old| old.subscription != *subscription) {
            if let Some(old) = &old {
                self.broker.announce(
                    directory,
                    &self.address,
                    Change::Unsubscribe(Arc::clone(&old.subscription)),
                );
            }
            self.broker.announce(
                directory,
                &self.address,
                Change::Register(Registration::Subscription(Arc::clone(subscription))),
            );
        }
        self.subscriptions.entry(id).or_insert_with(|| Active {
            subscription: Arc::clone(subscription),
            delivery: old.and_then(|old| old.delivery),
        })
    }

    /// Removes subscriptions of this socket's consumers, with their queued messages.
    pub(super) async fn unsubscribe(&mut self, payload: &str) -> Result<()> {
        let (key, consumer) = match Fields::parse(payload) {
            Ok(fields) => (
                format!(
                    "{}-{}",
                    fields.required(&["producer"])?,
                    fields.required(&["event"])?
                ),
                fields.name(&["consumer"])?,
            ),
            Err(error) => (serde_json::from_str::<String>(payload).map_err(|_| error)?, None),
        };
        let key = key.to_lowercase();
        let ids: BTreeSet<_> = {
            let mut directory = self.broker.directory();
            let realm = &*directory.realm(&self.realm);
            self.consumers
                .iter()
                .filter(|name| consumer.as_ref().is_none_or(|wanted| wanted == *name))
                .flat_map(|name| realm.routes_of(name))
                .filter(|route| route.subscription.key() == key)
                .map(|route| route.id)
                .collect()
        };
        for id in ids {
            if let Some(mut active) = self.subscriptions.remove(&id) {
                if let Some(task) = active.stop() {
                    let _ = task.await;
                }
                self.broker.announce(
                    &mut self.broker.directory(),
                    &self.address,
                    Change::Unsubscribe(active.subscription),
                );
            }
            let store = &self.broker.store;
            if store.contains(id) {
                retry(|| store.remove(id)).await?;
            }
        }
        Ok(())
    }
}
