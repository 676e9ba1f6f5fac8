//! Signed management commands, and statistics.

mod enrolment;
mod realms;
mod settings;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};

use crate::auth::{ADMIN_REALM, DEFAULT_REALM};
use crate::broker::{Broker, lock};
use crate::error::{Error, Result};
use crate::fields::{Fields, Json, to_json};
use crate::proof::{COMMAND_ACTION, Proof};
use crate::store::{holds_dead_letters, realm_of};

#[derive(Serialize)]
pub(crate) struct Stats {
    pub(crate) realms: BTreeMap<String, RealmStats>,
    connections_current: usize,
    cluster_node_id: String,
    dlq_total: u64,
}

#[derive(Default, Serialize)]
pub(crate) struct RealmStats {
    producers: NameCounts,
    consumers: NameCounts,
    subscriptions: usize,
    queued: u64,
    pub(crate) dlq: u64,
}

#[derive(Default, Serialize)]
struct NameCounts {
    total: usize,
    online: usize,
}

impl Broker {
    /// Accepts a proof once, from an admin or from the manager of `realm`. Returns whether it is an admin's.
    async fn verify(&self, action: &str, request: &Fields, realm: Option<&str>) -> Result<bool> {
        let invalid = || Error::new(401, "Invalid manager proof");
        let proof: Proof = request
            .get(&["proof"], "an object")
            .map_err(|_| invalid())?
            .unwrap_or_default();
        if proof.nonce.is_empty() {
            return Err(Error::new(401, "Missing manager proof"));
        }
        let body = request.get::<Value>(&["body"], "an object")?.unwrap_or_default();
        let auth = self.current_auth().await?;
        let is_admin = auth
            .admin_tokens()
            .any(|token| proof.is_valid(action, token, &body));
        let manager_key = realm
            .filter(|realm| ![DEFAULT_REALM, ADMIN_REALM].contains(realm))
            .and_then(|realm| auth.realms.get(realm)?.manager_key.as_ref());
        if !is_admin && !manager_key.is_some_and(|key| proof.is_valid(action, key, &body)) {
            return Err(invalid());
        }
        self.store.use_nonce(&proof.nonce).await?;
        Ok(is_admin)
    }

    pub(crate) async fn manage(&self, payload: &str) -> Result<Json> {
        let request = Fields::parse(payload)?;
        let body = request.object("body")?;
        let (realm, id) = (body.name(&["realm"])?, body.required(&["msg_id", "msgId", "id"]));
        let realm = realm.as_deref();
        let command = body.name(&["command"])?.unwrap_or_default();
        let delegated =
            realm.filter(|_| matches!(command.as_str(), "set_realm_key" | "set_realm_acceptance"));
        let is_admin = self.verify(COMMAND_ACTION, &request, delegated).await?;
        Ok(to_json(&match command.as_str() {
            "stats" => {
                let stats = self.stats().await?;
                json!({"ok": true, "stats": stats})
            }
            "dlq_list" => return self.list_dead_letters(realm).await,
            "dlq_replay" => {
                let id = id?;
                let new_id = self.replay(realm, &id).await?;
                json!({"ok": true, "msg_id": id, "new_msg_id": new_id})
            }
            "dlq_discard" => {
                let id = id?;
                self.discard(realm, &id).await?;
                json!({"ok": true, "msg_id": id})
            }
            _ => {
                self.settings_command(&command, &body, delegated.filter(|_| !is_admin))
                    .await?
            }
        }))
    }

    /// Covers the whole cluster.
    pub(crate) async fn stats(&self) -> Result<Stats> {
        let auth = self.local_auth()?;
        let configured = auth.realms.keys().cloned().chain([DEFAULT_REALM.to_owned()]);
        let mut realms: BTreeMap<_, _> = configured.map(|name| (name, RealmStats::default())).collect();
        let queues = self.store.queues().await?;
        for (queue, counts) in queues.iter().zip(self.store.messages.counts(&queues).await?) {
            let stats = realms.entry(realm_of(queue).to_owned()).or_default();
            let depth = counts.visible + counts.in_flight + counts.delayed;
            if holds_dead_letters(queue) {
                stats.dlq += depth;
            } else {
                stats.queued += depth;
            }
        }
        let directory = self.directory();
        for (name, realm) in &directory.realms {
            let stats = realms.entry(name.clone()).or_default();
            let consumers: BTreeSet<_> = realm
                .routes()
                .map(|route| &route.subscription.consumer)
                .chain(realm.consumers.keys())
                .collect();
            stats.consumers = NameCounts {
                total: consumers.len(),
                online: realm.consumers.len(),
            };
            stats.producers = NameCounts {
                total: realm.producers.len(),
                online: realm.producers.len(),
            };
            stats.subscriptions = realm
                .routes()
                .map(|route| route.id)
                .collect::<BTreeSet<_>>()
                .len();
        }
        Ok(Stats {
            connections_current: lock(&self.clients).len()
                + directory.peers.values().map(|(_, count)| count).sum::<usize>(),
            cluster_node_id: self.node_id.to_string(),
            dlq_total: realms.values().map(|stats| stats.dlq).sum(),
            realms,
        })
    }
}
