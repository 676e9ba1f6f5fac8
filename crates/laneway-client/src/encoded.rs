//! Single attempts for the outbox relay, which encodes its messages and retries by itself.

use laneway_wire::limits::CHECK_KIND_HEADER;
use laneway_wire::queues::SendResponse;
use laneway_wire::{PushResult, PushStatus};
use serde_json::value::RawValue;

use crate::handle::Kind;
use crate::{Client, Cluster, LanewayError, Queue};

type Results = Vec<Result<(), LanewayError>>;

impl Cluster {
    /// Asks one node whether it accepts the token.
    #[doc(hidden)]
    pub async fn check_credentials(&self) -> Result<(), LanewayError> {
        let call = |client: Client| async move { client.me().await.map(drop) };
        self.attempt(self.choose(None), call).await
    }
}

impl Queue {
    /// Sends or pushes items in the API's JSON, and returns a result for each. After a transient failure the
    /// next call goes to another node.
    #[doc(hidden)]
    pub async fn send_encoded(
        &self,
        items: &[&RawValue],
        traceparent: Option<&str>,
    ) -> Result<Results, LanewayError> {
        let call = |client| self.post_encoded(client, items, traceparent);
        let results = self.cluster.attempt(self.cluster.choose(None), call).await?;
        if results.len() != items.len() {
            return Err(LanewayError::bad_response("the number of results is wrong"));
        }
        Ok(results)
    }

    async fn post_encoded(
        &self,
        client: Client,
        items: &[&RawValue],
        traceparent: Option<&str>,
    ) -> Result<Results, LanewayError> {
        let body = |field| std::collections::BTreeMap::from([(field, items)]);
        if self.kind == Kind::Message {
            let response: SendResponse = client.post(&self.path("messages"), &body("messages")).await?;
            let results = response.messages.into_iter();
            return Ok(results
                .map(|sent| sent.error.map_or(Ok(()), |error| Err(error.into())))
                .collect());
        }
        let mut headers = vec![(CHECK_KIND_HEADER, "1")];
        headers.extend(traceparent.map(|context| ("traceparent", context)));
        let pushed: Vec<PushResult<'static>> = client
            .post_with_headers("/api/v1/push", &body("items"), &headers)
            .await?;
        let result = |pushed: PushResult<'_>| match pushed.status {
            PushStatus::Queued | PushStatus::Duplicate => Ok(()),
            PushStatus::Error => Err(LanewayError::of_item(
                &pushed.code.unwrap_or_default(),
                pushed.error.unwrap_or_default(),
            )),
        };
        Ok(pushed.into_iter().map(result).collect())
    }
}
