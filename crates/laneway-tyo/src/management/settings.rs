//! Changes to realms and tokens at run time. They are replicated, and override the settings file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use laneway_node::registry::{Write, WriteError};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::auth::{AuthSettings, Realm, Token, token_hash};
use crate::broker::{Broker, lock};
use crate::error::{Error, Result};
use crate::fields::Fields;
use crate::store::{AUTH_CHANGES, decode, encode};

/// The one entry of its table, stored as JSON.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Changes {
    enabled: Option<bool>,
    pub(super) realms: BTreeMap<String, Realm>,
    /// How often each realm was removed.
    #[serde(default)]
    removals: BTreeMap<String, u64>,
    pub(super) tokens: Vec<Token>,
    /// Hashes of configured tokens that no longer count.
    revoked: BTreeSet<String>,
}

impl Changes {
    /// Returns the tokens that the realm had.
    pub(super) fn remove_realm(&mut self, auth: &AuthSettings, name: &str) -> Vec<Token> {
        *self.removals.entry(name.to_owned()).or_default() += 1;
        self.realms.remove(name);
        self.tokens.retain(|token| token.grant.realm != name);
        let tokens = auth.tokens.iter().filter(|token| token.grant.realm == name);
        let configured = tokens.clone().filter(|token| !token.token.is_empty());
        self.revoked
            .extend(configured.map(|token| token.token_hash.clone()));
        tokens.cloned().collect()
    }

    fn apply_to(&self, configured: &AuthSettings) -> AuthSettings {
        let mut auth = configured.clone();
        auth.enabled = self.enabled.unwrap_or(auth.enabled);
        auth.removals.clone_from(&self.removals);
        auth.realms.retain(|name, _| !self.removals.contains_key(name));
        auth.realms.extend(self.realms.clone());
        auth.tokens
            .retain(|token| !self.revoked.contains(&token.token_hash));
        auth.tokens.extend(self.tokens.iter().cloned());
        auth
    }
}

impl Broker {
    /// The settings as this node's replica has them.
    pub(crate) fn local_auth(&self) -> Result<Arc<AuthSettings>> {
        let mut cached = lock(&self.auth);
        if cached.revision != self.store.registry.revision(AUTH_CHANGES) {
            let (revision, changes) = self.changes()?;
            let mut auth = changes.apply_to(&self.options.auth);
            auth.revision = revision;
            *cached = Arc::new(auth);
        }
        Ok(Arc::clone(&cached))
    }

    /// The settings with every committed change. This needs a quorum, unless nobody could have signed a
    /// change.
    pub(crate) async fn current_auth(&self) -> Result<Arc<AuthSettings>> {
        if self.options.auth.enabled || !self.options.auth.tokens.is_empty() {
            self.store.registry.sync(AUTH_CHANGES).await?;
        }
        self.local_auth()
    }

    fn changes(&self) -> Result<(u64, Changes)> {
        match self.store.registry.get(AUTH_CHANGES, 0) {
            Some(entry) => Ok((entry.revision, decode(&entry.value)?)),
            None => Ok(Default::default()),
        }
    }

    pub(super) async fn change_auth<T>(
        &self,
        edit: impl Fn(&mut Changes, &AuthSettings) -> Result<T>,
    ) -> Result<T> {
        loop {
            let (revision, mut changes) = self.changes()?;
            let auth = changes.apply_to(&self.options.auth);
            let result = edit(&mut changes, &auth)?;
            let write = Write {
                table: AUTH_CHANGES,
                key: 0,
                value: Some(encode(&changes)),
                if_revision: Some(revision),
                ttl_seconds: None,
            };
            match self.store.registry.write(write).await? {
                Err(WriteError::Conflict) => self.store.registry.sync(AUTH_CHANGES).await?,
                written => return Ok(written.map(|()| result)?),
            }
        }
    }

    /// A realm's manager sees only that realm in the response.
    pub(super) async fn settings_command(
        &self,
        command: &str,
        body: &Fields,
        managed_realm: Option<&str>,
    ) -> Result<Value> {
        let mut response = json!({"ok": true});
        match command {
            "get" => {}
            "remove_realm" => response = Box::pin(self.remove_realm(body)).await?,
            "rename_realm" => Box::pin(self.rename_realm(body)).await?,
            "revoke_token" => {
                response["revoked"] = self
                    .change_auth(|changes, auth| revoke(changes, auth, body))
                    .await?
            }
            "set_global_auth" => {
                self.change_auth(|changes, _| {
                    required_flag(body, "enabled").map(|enabled| changes.enabled = Some(enabled))
                })
                .await?
            }
            _ => {
                self.change_auth(|changes, auth| edit_realm(changes, auth, command, body))
                    .await?
            }
        }
        let auth = self.local_auth()?;
        let realms: BTreeMap<_, _> = auth
            .realms
            .iter()
            .map(|(name, realm)| (name.as_str(), without_secrets(realm)))
            .collect();
        if let Some(realm) = managed_realm {
            return Ok(
                json!({"ok": true, "realm": realm, "settings": {"realms": {realm: realms.get(realm)}}}),
            );
        }
        response["settings"] = json!({"enabled": auth.enabled, "realms": realms, "tokens": auth.tokens});
        Ok(response)
    }
}

pub(super) fn required_flag(body: &Fields, key: &str) -> Result<bool> {
    body.get(&[key], "true or false")?
        .ok_or_else(|| Error::invalid(format!("{key} is required")))
}

fn edit_realm(changes: &mut Changes, auth: &AuthSettings, command: &str, body: &Fields) -> Result<()> {
    let existing = body.name(&["realm"])?.and_then(|name| auth.realms.get(&name));
    let mut realm = existing.cloned().unwrap_or_default();
    let flag = |key| body.get::<bool>(&[key], "true or false");
    match command {
        "add_realm" if existing.is_some() => return Err(Error::new(409, "The realm already exists")),
        "add_realm"
            if ["e2ee", "ephemeral", "ttl"]
                .iter()
                .any(|key| body.raw(&[key]).is_some_and(|value| value.get() != "false")) =>
        {
            return Err(Error::invalid("Encrypted and ephemeral realms are not supported"));
        }
        "add_realm" => {
            (realm.required, realm.require_acceptance) =
                (flag("required")?.or(Some(true)), flag("require_acceptance")?);
            (realm.key, realm.manager_key) = (body.name(&["key"])?, body.name(&["manager_key"])?);
        }
        "set_realm_auth" => realm.required = Some(required_flag(body, "required")?),
        "set_realm_acceptance" => realm.require_acceptance = Some(required_flag(body, "required")?),
        "set_realm_manager_key" => realm.manager_key = body.name(&["manager_key"])?,
        "set_realm_key" => (realm.key, realm.require_key) = (body.name(&["key"])?, flag("require_key")?),
        _ => return Err(Error::invalid("unknown management command")),
    }
    changes.realms.insert(body.required(&["realm"])?, realm);
    Ok(())
}

fn revoke(changes: &mut Changes, auth: &AuthSettings, body: &Fields) -> Result<Value> {
    let given_hash = body.name(&["token_hash"])?;
    let revoked: Vec<_> = match body.name(&["token"])?.as_deref().map(token_hash).or(given_hash) {
        Some(hash) => auth
            .tokens
            .iter()
            .filter(|token| token.token_hash.eq_ignore_ascii_case(&hash))
            .collect(),
        None => {
            let (realm, client) = (body.required(&["realm"])?, Some(body.required(&["client_id"])?));
            auth.tokens
                .iter()
                .filter(|token| token.grant.realm == realm && token.client_id == client)
                .collect()
        }
    };
    if revoked.is_empty() {
        return Err(Error::new(404, "No token matches"));
    }
    for token in &revoked {
        changes
            .tokens
            .retain(|other| other.token_hash != token.token_hash);
        if !token.token.is_empty() {
            changes.revoked.insert(token.token_hash.clone());
        }
    }
    Ok(json!(revoked))
}

fn without_secrets(realm: &Realm) -> Value {
    json!({
        "required": realm.required,
        "require_key": realm.require_key,
        "require_acceptance": realm.require_acceptance,
        "allow_anonymous": realm.allow_anonymous,
        "key_configured": realm.key.is_some(),
        "manager_key_configured": realm.manager_key.is_some(),
    })
}
