//! Messages that the broker pushes to a lane queue later, unless they are cancelled or replaced.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use laneway_wire::state::{TimerOperation, TimerResult};
use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Serialize};

use super::Page;
use crate::decode::from_json;
use crate::encode::to_json;
use crate::failover::unique_id;
use crate::path::push_segment;
use crate::{Client, ClientError, Cluster, LanewayError};

/// The timers of one lane queue. A change is never repeated after an unknown outcome, because the timer may
/// have fired since.
#[derive(Clone, Debug)]
pub struct Timers {
    cluster: Cluster,
    queue: String,
}

/// A timer to schedule.
#[derive(Clone, Debug)]
#[must_use = "a timer does nothing until it is scheduled"]
pub struct NewTimer(TimerOperation);

/// A pending timer.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct Timer {
    #[serde(rename = "timerKey")]
    pub key: String,
    #[serde(rename = "partition")]
    pub lane: String,
    /// RFC 3339. It never fires earlier.
    pub deliver_at: String,
    #[serde(rename = "txn")]
    pub transaction_id: String,
    /// The id that its message will have.
    pub message_id: String,
    /// Failed attempts to fire it.
    pub attempts: u32,
    pub last_error: Option<String>,
    /// JSON text in base64.
    #[serde(skip_serializing_if = "String::is_empty")]
    payload: String,
}

impl Cluster {
    /// The timers of the lane queue with this name. The first one that fires creates the queue.
    pub fn timers(&self, queue: &str) -> Timers {
        Timers {
            cluster: self.clone(),
            queue: queue.to_owned(),
        }
    }
}

impl Timers {
    /// Schedules a timer, in place of a pending one with its key. Returns the id that its message will have.
    ///
    /// ```
    /// # use laneway_client::*;
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let Ok(url) = std::env::var("DOC_EXAMPLES_URL") else { return Ok(()) };
    /// # let cluster = Cluster::new([Client::new(&url)?])?;
    /// let (timers, hour) = (cluster.timers("reminders"), std::time::Duration::from_secs(3600));
    /// timers.schedule(NewTimer::new("cart-7", hour, "still there?")?).await?;
    /// assert!(timers.cancel("cart-7").await?);
    /// # Ok(()) }
    /// ```
    pub async fn schedule(&self, timer: NewTimer) -> Result<String, LanewayError> {
        let timer = &timer;
        let schedule = |client: Client| async move { client.schedule_timer(&self.queue, timer).await };
        let result = self.cluster.request_at_most_once(schedule).await?;
        Ok(result.message_id.unwrap_or_default())
    }

    /// Cancels a timer. False means that none was pending: it may have fired.
    pub async fn cancel(&self, key: &str) -> Result<bool, LanewayError> {
        let cancel = |client: Client| async move { client.cancel_timer(&self.queue, key).await };
        Ok(self.cluster.request_at_most_once(cancel).await?.ok)
    }

    /// Reads a pending timer with its payload.
    pub async fn peek(&self, key: &str) -> Result<Option<Timer>, LanewayError> {
        let peek = |client: Client| async move { client.peek_timer(&self.queue, key).await };
        self.cluster.request(peek).await
    }

    /// Lists up to `limit` (at most 1,000) pending timers whose keys sort after `after`, without their
    /// payloads.
    pub async fn list(&self, after: Option<&str>, limit: u32) -> Result<Page<Timer>, LanewayError> {
        let list = |client: Client| async move { client.list_timers(&self.queue, after, limit).await };
        self.cluster.request(list).await
    }
}

impl NewTimer {
    /// A timer that pushes `payload` after `delay`, which may be up to 90 days. `key` names it within its
    /// queue.
    pub fn new(
        key: &str,
        delay: Duration,
        payload: &(impl Serialize + ?Sized),
    ) -> Result<Self, LanewayError> {
        Ok(Self(TimerOperation {
            op: Some("schedule".to_owned()),
            timer_key: Some(key.to_owned()),
            delay_ms: Some(delay.as_secs_f64() * 1000.0),
            payload: Some(BASE64_STANDARD.encode(to_json(payload)?.get())),
            ..TimerOperation::default()
        }))
    }

    /// Sets the message's lane.
    pub fn lane(mut self, lane: &str) -> Self {
        self.0.partition = Some(lane.to_owned());
        self
    }

    /// Sets the message's transaction id, by which its lane deduplicates it. The default is a random one.
    pub fn transaction_id(mut self, id: &str) -> Self {
        self.0.txn = Some(id.to_owned());
        self
    }

    pub(crate) fn operation(&self, queue: &str) -> TimerOperation {
        let mut operation = self.0.clone();
        operation.queue = Some(queue.to_owned());
        operation.txn.get_or_insert_with(unique_id);
        operation
    }
}

impl Timer {
    /// Parses the payload. It fails for a timer from a listing, which has none.
    pub fn data<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        let bytes = BASE64_STANDARD.decode(&self.payload);
        let bytes = bytes.map_err(serde_json::Error::custom)?;
        from_json(str::from_utf8(&bytes).map_err(serde_json::Error::custom)?)
    }
}

#[doc(hidden)]
impl Client {
    pub async fn schedule_timer(&self, queue: &str, timer: &NewTimer) -> Result<TimerResult, ClientError> {
        self.state_call("/api/v1/timers", &timer.operation(queue)).await
    }

    pub async fn cancel_timer(&self, queue: &str, key: &str) -> Result<TimerResult, ClientError> {
        self.state_call("/api/v1/timers", &cancel(queue, key)).await
    }

    pub async fn peek_timer(&self, queue: &str, key: &str) -> Result<Option<Timer>, ClientError> {
        #[derive(Deserialize)]
        struct Peek {
            found: bool,
            #[serde(flatten)]
            timer: Timer,
        }

        // No timer has an empty name, and the path would be that of a listing.
        if queue.is_empty() || key.is_empty() {
            return Ok(None);
        }
        let Peek { found, timer } = self.get(&path(&[queue, key])).await?;
        Ok(found.then_some(timer))
    }

    pub async fn list_timers(
        &self,
        queue: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Page<Timer>, ClientError> {
        self.state_page(&path(&[queue]), after, limit).await
    }
}

pub(crate) fn cancel(queue: &str, key: &str) -> TimerOperation {
    TimerOperation {
        op: Some("cancel".to_owned()),
        queue: Some(queue.to_owned()),
        timer_key: Some(key.to_owned()),
        ..TimerOperation::default()
    }
}

fn path(segments: &[&str]) -> String {
    let mut path = String::from("/api/v1/timers");
    for segment in segments {
        push_segment(&mut path, segment);
    }
    path
}
