//! Removing and renaming realms.

use serde_json::{Value, json};

use crate::auth::{ADMIN_REALM, DEFAULT_REALM};
use crate::broker::Broker;
use crate::error::{Error, Result};
use crate::fields::Fields;
use crate::store::retry;

impl Broker {
    pub(super) async fn remove_realm(&self, body: &Fields) -> Result<Value> {
        let realm = removable(body, "realm")?;
        if !self.local_auth()?.has_realm(&realm) && !self.stats().await?.realms.contains_key(&realm) {
            return Err(not_found());
        }
        let sockets = self.directory().realm(&realm).sockets().len();
        // The messages go first: without its key, the realm admits any consumer.
        retry(|| self.store.purge(&realm)).await?;
        let tokens = self
            .change_auth(|changes, auth| Ok(changes.remove_realm(auth, &realm).len()))
            .await?;
        // Its clients could subscribe until now.
        retry(|| self.store.purge(&realm)).await?;
        Ok(json!({"ok": true, "removed_tokens": tokens, "disconnected_sockets": sockets}))
    }

    /// Moves settings and tokens. Queue names derive from the realm's name, so queues cannot follow.
    pub(super) async fn rename_realm(&self, body: &Fields) -> Result<()> {
        let (from, to) = (removable(body, "from")?, removable(body, "to")?);
        self.store.sync().await?;
        let (stats, stored) = (self.stats().await?, self.store.subscriptions());
        for name in [&from, &to] {
            if stored.iter().any(|subscription| subscription.realm == *name)
                || stats.realms.get(name).is_some_and(|realm| realm.dlq > 0)
            {
                return Err(Error::new(
                    409,
                    format!("Realm '{name}' has stored subscriptions or dead letters; remove them first"),
                ));
            }
        }
        self.change_auth(|changes, auth| {
            if !auth.has_realm(&from) {
                return Err(not_found());
            }
            if auth.has_realm(&to) {
                return Err(Error::new(409, "The realm already exists"));
            }
            // Disconnects consumers that joined the new name while it had no key.
            changes.remove_realm(auth, &to);
            for mut token in changes.remove_realm(auth, &from) {
                token.grant.realm.clone_from(&to);
                changes.tokens.push(token);
            }
            changes
                .realms
                .insert(to.clone(), auth.realms.get(&from).cloned().unwrap_or_default());
            Ok(())
        })
        .await
    }
}

fn removable(body: &Fields, key: &str) -> Result<String> {
    let name = body.required(&[key])?;
    if [DEFAULT_REALM, ADMIN_REALM].contains(&name.as_str()) {
        return Err(Error::invalid(format!("Realm '{name}' is reserved")));
    }
    Ok(name)
}

fn not_found() -> Error {
    Error::new(404, "The realm does not exist")
}
