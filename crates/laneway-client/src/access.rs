//! API keys and the audit trail.

use laneway_wire::access::{AuditPage, IssuedKey, KeyDetails, KeyPage, NewKey};

use crate::path::{push_given, push_segment};
use crate::{Client, ClientError};

/// Selects a page of audit events.
#[derive(Clone, Debug, Default)]
pub struct AuditQuery {
    /// Such as `purge` or `key.create`.
    pub action: Option<String>,
    /// A queue name or a key id.
    pub target: Option<String>,
    /// The earliest date or time.
    pub since: Option<String>,
    /// 1 to 100. Default 20.
    pub limit: Option<u32>,
    /// `next_cursor` of the previous page.
    pub cursor: Option<String>,
}

impl Client {
    /// Creates an API key. Pass the returned token to [`Client::with_token`].
    pub async fn issue_key(&self, key: &NewKey) -> Result<IssuedKey, ClientError> {
        self.post("/v1/keys", key).await
    }

    /// Lists all API keys that the caller manages.
    pub async fn key_details(&self) -> Result<Vec<KeyDetails>, ClientError> {
        self.all_pages("/v1/keys", |page: KeyPage| (page.keys, page.next_cursor))
            .await
    }

    /// Revokes an API key. After `Ok`, no node accepts a new request with it.
    pub async fn revoke_key(&self, id: &str) -> Result<(), ClientError> {
        let mut path = "/v1/keys".to_owned();
        push_segment(&mut path, id);
        self.delete(&path).await
    }

    /// Lists audit events, newest first. `category` selects `data` or `management` events.
    pub async fn audit_page(
        &self,
        query: &AuditQuery,
        category: Option<&str>,
    ) -> Result<AuditPage, ClientError> {
        let mut path = "/v1/audit".to_owned();
        let limit = query.limit.map(|limit| limit.to_string());
        push_given(
            &mut path,
            [
                ("action", query.action.as_deref()),
                ("category", category),
                ("target", query.target.as_deref()),
                ("since", query.since.as_deref()),
                ("limit", limit.as_deref()),
                ("cursor", query.cursor.as_deref()),
            ],
        );
        self.get(&path).await
    }
}
