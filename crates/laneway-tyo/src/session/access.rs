//! Authentication, roles and management events.

use std::sync::atomic::Ordering::SeqCst;

use serde_json::json;
use socketioxide::extract::AckSender;

use super::Session;
use crate::admission::{Admission, Credential};
use crate::auth::{AuthSettings, DEFAULT_REALM, Grant, Role};
use crate::broker::lock;
use crate::error::{Error, Result};
use crate::fields::{Fields, to_json};
use crate::store::retry;

impl Session {
    pub(super) async fn manage(&self, event: &str, payload: &str, callback: Option<AckSender>) {
        let (broker, encode) = (&self.broker, |value| to_json(&value));
        let (result, success, failure) = match event {
            "AUTHORIZATION_REQUEST" => (
                broker
                    .request_enrolment(payload, &self.address, self.ip)
                    .await
                    .map(encode),
                "AUTHORIZATION_REQUEST_OK",
                "AUTHORIZATION_REQUEST_FAIL",
            ),
            "AUTHORIZATION_NEXT" => (
                broker.next_enrolment(payload).await.map(encode),
                "AUTHORIZATION_NEXT_RESULT",
                "AUTHORIZATION_FAIL",
            ),
            "AUTHORIZATION_DECIDE" => (
                broker.decide_enrolment(payload).await.map(encode),
                "AUTHORIZATION_DECIDE_RESULT",
                "AUTHORIZATION_FAIL",
            ),
            _ => (
                broker.manage(payload).await,
                "AUTH_MANAGEMENT_RESULT",
                "AUTH_MANAGEMENT_FAIL",
            ),
        };
        let (name, response) = match result {
            Ok(response) => (success, response),
            Err(error) => (failure, to_json(&error.response())),
        };
        if callback.is_none() || event == "AUTHORIZATION_REQUEST" {
            self.client.emit_raw(name, &response);
        }
        self.client.respond(callback, &response);
    }

    pub(super) async fn authenticate(&mut self, payload: &str) -> Result<()> {
        let auth = retry(|| self.broker.current_auth()).await?;
        if auth.enabled {
            let invalid = |_| Error::new(401, "Invalid authentication payload");
            let fields = Fields::parse(payload).map_err(invalid)?;
            if self.role.is_some() {
                return Err(Error::new(403, "Socket is already authenticated"));
            }
            self.realm = fields
                .name(&["realm"])
                .map_err(invalid)?
                .unwrap_or_else(|| DEFAULT_REALM.to_owned());
            let (grant, credential) = auth
                .authenticate(&fields, &self.realm)
                .map_err(|error| if error.code == 400 { invalid(error) } else { error })?;
            self.admit(&auth, grant, credential);
        } else if self.role.is_none() {
            self.admit_without_authentication(&auth);
        }
        self.client
            .emit("AUTH_OK", &json!({"realm": self.realm, "role": self.role}));
        Ok(())
    }

    fn admit(&mut self, auth: &AuthSettings, grant: Grant, credential: Credential) {
        (self.realm, self.role) = (grant.realm.clone(), Some(grant.role));
        let admission = self
            .client
            .admission
            .get_or_init(|| Admission::new(auth, grant, credential));
        let is_trusted = admission.is_trusted(auth);
        if auth.enabled && is_trusted {
            let share = self.broker.shares.get(&self.realm, admission.has_token());
            (self.chunks_charge, self.batch_charge) = (share.charge(0), share.charge(0));
            *lock(&self.client.flow.budget) = share;
        }
        self.client.flow.trusted.store(is_trusted, SeqCst);
    }

    fn admit_without_authentication(&mut self, auth: &AuthSettings) {
        let grant = Grant {
            realm: DEFAULT_REALM.to_owned(),
            role: Role::Both,
        };
        self.admit(auth, grant, Credential::Key(None));
    }

    /// Anybody can enter a made-up realm as a consumer, so such a client must not create queues.
    pub(super) async fn check_may_store(&self) -> Result<()> {
        let is_trusted = |auth: &AuthSettings| {
            self.client
                .admission
                .get()
                .is_some_and(|own| own.is_trusted(auth))
        };
        // The realm may be newer than this node's replica.
        if !is_trusted(&*self.broker.local_auth()?)
            && !is_trusted(&*retry(|| self.broker.current_auth()).await?)
        {
            return Err(Error::new(
                403,
                format!(
                    "Realm '{}' does not exist, so a durable subscription needs a token",
                    self.realm
                ),
            ));
        }
        self.client.flow.trusted.store(true, SeqCst);
        Ok(())
    }

    pub(super) async fn authorize(&mut self, event: &str) -> Result<()> {
        let wanted = match event {
            "PRODUCER" | "PRODUCE" | "PRODUCE_CHUNK" => Role::Producer,
            "CONSUMER" | "SUBSCRIBE" | "UNSUBSCRIBE" | "ACK" => Role::Consumer,
            _ => return Ok(()),
        };
        let auth = self.broker.local_auth()?;
        if let Err(error) = self.client.check_access(&auth) {
            self.client.revoke(&auth);
            self.rejected = true;
            return Err(error);
        }
        match self.role {
            Some(role) if role.includes(wanted) => {}
            Some(role) => {
                return Err(Error::new(
                    403,
                    format!(
                        "Role '{}' is not allowed to send {event}",
                        format!("{role:?}").to_lowercase()
                    ),
                ));
            }
            None => {
                let auth = self
                    .broker
                    .retry_through_outage(|| self.broker.current_auth())
                    .await?;
                if auth.enabled {
                    let grant = auth
                        .admit(&self.realm, wanted, None)
                        .map_err(|_| Error::new(401, format!("Authentication required before {event}")))?;
                    self.admit(&auth, grant, Credential::Key(None));
                } else {
                    self.admit_without_authentication(&auth);
                }
            }
        }
        Ok(())
    }
}
