//! Enrolment: a client proposes a token, and an admin or the realm's manager decides.

use std::collections::BTreeMap;
use std::net::IpAddr;

use laneway_node::registry::{Entry, Write};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::settings::required_flag;
use crate::auth::{DEFAULT_REALM, Grant, Role, Token, token_hash};
use crate::broker::Broker;
use crate::directory::Address;
use crate::error::{Error, Result};
use crate::fields::Fields;
use crate::ids::{hash, iso_time, now_ms, random_id};
use crate::store::{ENROLMENTS, decode, encode};

const PENDING_MAX: usize = 1_000;
const PENDING_SECONDS: u32 = 86_400;
const REQUEST_BYTES_MAX: usize = 4_096;
const SOURCE_DIGITS: usize = 8;
const ROLES: &str = "producer, consumer, both, manager or admin";

/// Stored as JSON.
#[derive(Serialize, Deserialize)]
struct Request {
    /// Starts with a hash of the client's network address.
    id: String,
    created_ms: u64,
    token: Token,
    challenge_response: Option<Value>,
    socket: Address,
}

impl Request {
    fn key(&self) -> u128 {
        hash(&[
            &self.token.grant.realm,
            self.token.client_id.as_deref().unwrap_or_default(),
        ])
    }

    fn source(&self) -> &str {
        self.id.get(..SOURCE_DIGITS).unwrap_or_default()
    }

    fn describe(&self, status: &str) -> Value {
        json!({
            "request_id": self.id,
            "status": status,
            "realm": self.token.grant.realm,
            "role": self.token.grant.role,
            "client_id": self.token.client_id,
            "client_name": self.token.client_name,
            "client_token_hash": self.token.token_hash,
            "challenge_response": self.challenge_response,
            "created_at": iso_time(self.created_ms),
        })
    }
}

impl Broker {
    /// Replaces the client's earlier request.
    pub(crate) async fn request_enrolment(
        &self,
        payload: &str,
        socket: &Address,
        ip: IpAddr,
    ) -> Result<Value> {
        if payload.len() > REQUEST_BYTES_MAX {
            return Err(Error::new(
                413,
                format!("The request exceeds {REQUEST_BYTES_MAX} bytes"),
            ));
        }
        let fields = Fields::parse(payload)?;
        let token = Token {
            token: String::new(),
            token_hash: token_hash(&fields.required(&["client_token"])?),
            grant: Grant {
                realm: fields.required(&["realm"])?,
                role: fields.get(&["role"], ROLES)?.unwrap_or(Role::Both),
            },
            client_id: Some(fields.required(&["client_id"])?),
            client_name: fields.name(&["client_name"])?,
        };
        let (auth, realm) = (self.current_auth().await?, &token.grant.realm);
        if auth.enabled && realm != DEFAULT_REALM && !auth.has_realm(realm) {
            return Err(Error::new(404, "The realm does not exist"));
        }
        let request = Request {
            id: source_of(ip) + &random_id(),
            created_ms: now_ms(),
            token,
            challenge_response: fields.get(&["challenge_response"], "JSON")?,
            socket: socket.clone(),
        };
        let value = encode(&request);
        decode::<Request>(&value).map_err(|_| Error::invalid("challenge_response is nested too deeply"))?;
        self.make_room(&request).await?;
        self.store
            .registry
            .write(Write {
                table: ENROLMENTS,
                key: request.key(),
                value: Some(value),
                if_revision: None,
                ttl_seconds: Some(PENDING_SECONDS),
            })
            .await??;
        Ok(json!({"ok": true, "request_id": request.id, "status": "pending"}))
    }

    /// A full table drops a request of whoever has the most, so a flood displaces only itself.
    async fn make_room(&self, new: &Request) -> Result<()> {
        loop {
            let mut entries = self.pending_entries().await?;
            entries.retain(|(key, _)| *key != new.key());
            if entries.len() < PENDING_MAX {
                return Ok(());
            }
            let pending = decode_requests(entries)?;
            let mut crowd: Vec<_> = pending.iter().map(|(_, request)| request).chain([new]).collect();
            crowd = largest_group(crowd, Request::source);
            crowd = largest_group(crowd, |request| &request.token.grant.realm);
            crowd = largest_group(crowd, |request| &request.socket.socket);
            if crowd.iter().any(|request| request.id == new.id) {
                return Err(Error::new(
                    429,
                    format!("{PENDING_MAX} requests are already pending"),
                ));
            }
            let old = crowd[0];
            let removal = Write {
                table: ENROLMENTS,
                key: old.key(),
                value: None,
                if_revision: pending
                    .iter()
                    .find(|(_, request)| request.id == old.id)
                    .map(|(revision, _)| *revision),
                ttl_seconds: None,
            };
            if self.store.registry.write(removal).await?.is_ok() {
                self.notify(
                    &old.socket,
                    "AUTHORIZATION_REJECTED".to_owned(),
                    &json!({"request_id": old.id, "reason": "Too many requests are pending"}),
                );
            }
        }
    }

    pub(crate) async fn next_enrolment(&self, payload: &str) -> Result<Value> {
        let signed = Fields::parse(payload)?;
        let realm = signed.object("body")?.name(&["realm"])?;
        self.verify("AUTHORIZATION_NEXT", &signed, realm.as_deref())
            .await?;
        let pending = self
            .pending_enrolments()
            .await?
            .into_iter()
            .map(|(_, request)| request);
        let oldest = pending
            .filter(|request| {
                realm
                    .as_ref()
                    .is_none_or(|realm| *realm == request.token.grant.realm)
            })
            .min_by_key(|request| request.created_ms);
        Ok(json!({"ok": true, "request": oldest.map(|request| request.describe("pending"))}))
    }

    pub(crate) async fn decide_enrolment(&self, payload: &str) -> Result<Value> {
        let signed = Fields::parse(payload)?;
        let body = signed.object("body")?;
        let (id, approved, reason) = (
            body.required(&["request_id"])?,
            required_flag(&body, "approved")?,
            body.name(&["reason"])?,
        );
        let found = self
            .pending_enrolments()
            .await?
            .into_iter()
            .find(|(_, request)| request.id == id);
        self.verify(
            "AUTHORIZATION_DECIDE",
            &signed,
            found
                .as_ref()
                .map(|(_, request)| request.token.grant.realm.as_str()),
        )
        .await?;
        let (revision, mut request) =
            found.ok_or_else(|| Error::new(404, "Pending authorization request not found"))?;
        request.token.grant.role = body.get(&["role"], ROLES)?.unwrap_or(request.token.grant.role);
        // Removing the request first lets only one of two concurrent decisions count.
        self.store
            .registry
            .write(Write {
                table: ENROLMENTS,
                key: request.key(),
                value: None,
                if_revision: Some(revision),
                ttl_seconds: None,
            })
            .await??;
        if !approved {
            self.notify(
                &request.socket,
                "AUTHORIZATION_REJECTED".to_owned(),
                &json!({"request_id": id, "reason": reason}),
            );
            return Ok(json!({"ok": true, "request": request.describe("rejected")}));
        }
        let Grant { realm, role } = &request.token.grant;
        self.change_auth(|changes, _| {
            changes
                .tokens
                .retain(|old| old.grant.realm != *realm || old.client_id != request.token.client_id);
            changes.tokens.push(request.token.clone());
            Ok(())
        })
        .await?;
        self.notify(
            &request.socket,
            "AUTHORIZATION_APPROVED".to_owned(),
            &json!({"request_id": id, "realm": realm, "role": role}),
        );
        Ok(json!({"ok": true, "request": request.describe("approved")}))
    }

    async fn pending_enrolments(&self) -> Result<Vec<(u64, Request)>> {
        decode_requests(self.pending_entries().await?)
    }

    async fn pending_entries(&self) -> Result<Vec<(u128, Entry)>> {
        self.store.registry.sync(ENROLMENTS).await?;
        let mut entries = self.store.registry.entries(ENROLMENTS);
        entries.retain(|(_, entry)| entry.expires.is_none_or(|at| at.0 / 1000 > now_ms()));
        Ok(entries)
    }
}

/// Each with its revision, oldest first.
fn decode_requests(mut entries: Vec<(u128, Entry)>) -> Result<Vec<(u64, Request)>> {
    entries.sort_by_key(|(_, entry)| entry.revision);
    entries
        .iter()
        .map(|(_, entry)| Ok((entry.revision, decode(&entry.value)?)))
        .collect()
}

/// One IPv6 client has a whole /64.
fn source_of(ip: IpAddr) -> String {
    let network = match ip.to_canonical() {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => (ip.to_bits() >> 64).to_string(),
    };
    format!("{:032x}", hash(&[&network]))[..SOURCE_DIGITS].to_owned()
}

/// Keeps the order. Of equal groups, the one that comes first is chosen.
fn largest_group<'a>(
    mut requests: Vec<&'a Request>,
    key: impl Fn(&'a Request) -> &'a str,
) -> Vec<&'a Request> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for request in &requests {
        *counts.entry(key(request)).or_default() += 1;
    }
    let largest = requests
        .iter()
        .rev()
        .map(|request| key(request))
        .max_by_key(|key| counts[key]);
    requests.retain(|request| Some(key(request)) == largest);
    requests
}
