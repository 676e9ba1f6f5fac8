//! The state store: KV, locks and timers. The hidden methods of [`Client`] here serve the handles and
//! `laneway ctl`.

pub(crate) mod kv;
pub(crate) mod lock;
pub(crate) mod timers;

use laneway_wire::state::{
    KvOperation, KvResult, KvRow, LockOperation, LockResult, Results, StateScope, StreamDeleted, StreamLanes,
    StreamQuery,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};

use crate::path::{push_query, push_segment};
use crate::{Client, ClientError};

/// Rows in the order of their keys' bytes. It is not a snapshot.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Page<T> {
    /// There may be fewer than the limit, even if more follow.
    pub rows: Vec<T>,
    /// The `after` of the next page, or `None` at the end.
    pub next_after: Option<String>,
}

#[doc(hidden)]
impl Client {
    pub async fn kv_call(&self, operation: &KvOperation) -> Result<KvResult, ClientError> {
        self.state_call("/api/v1/kv", operation).await
    }

    pub async fn lock_call(&self, operation: &LockOperation) -> Result<LockResult, ClientError> {
        self.state_call("/api/v1/locks", operation).await
    }

    pub async fn kv_rows(
        &self,
        namespace: &str,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Page<KvRow>, ClientError> {
        let mut route = String::from("/api/v1/resources/kv/list");
        push_query(&mut route, "ns", namespace);
        push_query(&mut route, "prefix", prefix);
        self.state_page(&route, after, limit).await
    }

    pub async fn kv_namespaces(
        &self,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Page<StateScope>, ClientError> {
        self.state_page("/api/v1/resources/kv/namespaces", after, limit)
            .await
    }

    pub async fn timer_queues(
        &self,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Page<StateScope>, ClientError> {
        self.state_page("/api/v1/resources/timers", after, limit).await
    }

    pub async fn streams(&self, after: Option<&str>, limit: u32) -> Result<Page<StreamQuery>, ClientError> {
        self.state_page("/api/v1/resources/streams", after, limit).await
    }

    pub async fn stream_lanes(
        &self,
        query_id: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<StreamLanes, ClientError> {
        let mut route = String::from("/streams/v1/state/partitions");
        push_query(&mut route, "query_id", query_id);
        self.state_page(&route, after, limit).await
    }

    pub async fn delete_stream(&self, name: &str) -> Result<StreamDeleted, ClientError> {
        let mut path = String::from("/api/v1/resources/streams");
        push_segment(&mut path, name);
        self.delete(&path).await
    }

    async fn state_call<T: DeserializeOwned>(
        &self,
        path: &str,
        operation: &(impl Serialize + Sync),
    ) -> Result<T, ClientError> {
        let Results { mut results } = self.post(path, &[operation]).await?;
        results.pop().ok_or_else(|| ClientError::BadAnswer {
            status: 200,
            reason: "it has no result".to_owned(),
        })
    }

    async fn state_page<T: DeserializeOwned>(
        &self,
        route: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<T, ClientError> {
        let mut path = route.to_owned();
        push_query(&mut path, "limit", &limit.to_string());
        if let Some(after) = after {
            push_query(&mut path, "after", after);
        }
        self.get(&path).await
    }
}

fn number(number: impl Into<i128>) -> Box<RawValue> {
    to_raw_value(&number.into()).expect("an integer is JSON")
}
