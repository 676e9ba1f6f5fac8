//! Requests of the outbox relay, which encodes its messages and backs off by itself.

use laneway_wire::queues::SendResponse;
use laneway_wire::{PushResult, PushStatus};
use serde_json::value::RawValue;

use crate::failover::unique_id;
use crate::handle::Kind;
use crate::{Client, Cluster, LanewayError, Queue};

type Results = Vec<Result<(), LanewayError>>;

impl Cluster {
    /// Asks a node whether it accepts the token.
    #[doc(hidden)]
    pub async fn check_credentials(&self) -> Result<(), LanewayError> {
        let call = |client: Client| async move { client.me().await.map(drop) };
        self.request_without_backoff(call).await
    }
}

impl Queue {
    /// Sends or pushes items in the API's JSON, and returns a result for each.
    #[doc(hidden)]
    pub async fn send_encoded(
        &self,
        items: &[&RawValue],
        traceparent: Option<&str>,
    ) -> Result<Results, LanewayError> {
        // The id makes a repeat at another node safe even in a queue that does not deduplicate.
        let id = self.cluster.can_fail_over().then(|| unique_id().into());
        let call = |mut client: Client| {
            client.request_id.clone_from(&id);
            self.post_encoded(client, items, traceparent)
        };
        let results = self.cluster.request_without_backoff(call).await?;
        if results.len() != items.len() {
            return Err(LanewayError::bad_response("the number of results is wrong"));
        }
        Ok(results)
    }

    async fn post_encoded(
        &self,
        mut client: Client,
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
        client
            .headers
            .extend(traceparent.map(|context| ("traceparent", context.to_owned())));
        let pushed: Vec<PushResult<'static>> = client.post("/api/v1/push", &body("items")).await?;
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
