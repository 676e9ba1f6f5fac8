//! Authentication, roles and management events.

use serde_json::json;
use socketioxide::extract::AckSender;

use super::Session;
use crate::auth::{AuthSettings, DEFAULT_REALM, Grant, Role};
use crate::error::{Error, Result};
use crate::fields::{Fields, to_json};
use crate::store::retry;

impl Session {
    pub(super) async fn manage(&self, event: &str, payload: &str, callback: Option<AckSender>) {
        let (broker, encode) = (&self.broker, |value| to_json(&value));
        let (result, success, failure) = match event {
            "AUTHORIZATION_REQUEST" => (
                broker.request_enrolment(payload, &self.address).await.map(encode),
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
            let Grant { realm, role } = auth
                .authenticate(&fields, &self.realm)
                .map_err(|error| if error.code == 400 { invalid(error) } else { error })?;
            self.admit(&auth, realm, role);
        } else if self.role.is_none() {
            self.admit(&auth, DEFAULT_REALM.to_owned(), Role::Both);
        }
        self.client
            .emit("AUTH_OK", &json!({"realm": self.realm, "role": self.role}));
        Ok(())
    }

    fn admit(&mut self, auth: &AuthSettings, realm: String, role: Role) {
        self.client
            .admission
            .get_or_init(|| (realm.clone(), auth.removal_count(&realm)));
        (self.realm, self.role) = (realm, Some(role));
    }

    pub(super) async fn authorize(&mut self, event: &str) -> Result<()> {
        let wanted = match event {
            "PRODUCER" | "PRODUCE" | "PRODUCE_CHUNK" => Role::Producer,
            "CONSUMER" | "SUBSCRIBE" | "UNSUBSCRIBE" | "ACK" => Role::Consumer,
            _ => return Ok(()),
        };
        if self.client.realm_was_removed(&*self.broker.local_auth()?) {
            self.rejected = true;
            return Err(Error::new(401, "The realm was removed or renamed"));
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
                let auth = retry(|| self.broker.current_auth()).await?;
                if auth.enabled && auth.admit(&self.realm, wanted, None).is_err() {
                    return Err(Error::new(401, format!("Authentication required before {event}")));
                }
                if auth.enabled {
                    self.admit(&auth, self.realm.clone(), wanted);
                } else {
                    self.admit(&auth, DEFAULT_REALM.to_owned(), Role::Both);
                }
            }
        }
        Ok(())
    }
}
