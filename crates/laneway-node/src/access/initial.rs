//! The first admin key. Its token is written before the cluster exists, and its first use adds it to the
//! catalog.

use laneway_core::access::{AccessCommand, AccessReply, ApiKey, ApiKeyId, KeySpec};

use super::{Access, MasterKey, credentials};
use crate::api::RequestError;
use crate::quotas::DEFAULT_PROJECT;

/// A token that becomes the admin key `initial-admin`, if it is used before any other key is created.
pub fn initial_admin_token(master: &MasterKey) -> String {
    credentials::token(master, &ApiKeyId::INITIAL.to_string())
}

impl Access {
    /// `None` if the cluster has had a key before.
    pub(super) async fn create_initial_key(&self) -> Result<Option<ApiKey>, RequestError> {
        let command = AccessCommand::CreateKey {
            id: ApiKeyId::INITIAL,
            spec: KeySpec {
                name: "initial-admin".to_owned(),
                project: DEFAULT_PROJECT.to_owned(),
                roles: vec!["admin".to_owned()],
                queues: None,
            },
            request: None,
            actor: "init".to_owned(),
        };
        Ok(match self.propose(command).await? {
            AccessReply::Created(key) => Some(key),
            _ => None,
        })
    }
}
