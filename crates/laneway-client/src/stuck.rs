//! Listing and freeing stuck lanes and blocked FIFO groups, and deleting single messages.

use laneway_wire::stuck::{
    CorrectedPayload, DeletedMessages, HeadResult, LaneHead, ParkedGroups, ResumedLanes, StuckLanes,
};
use serde_json::Map;

use crate::path::push_query;
use crate::{Client, ClientError};

/// Selects stuck or parked lanes. A call rejects the fields that do not apply to it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StuckQuery {
    /// `lane` or `message`.
    pub kind: Option<String>,
    pub queue: Option<String>,
    /// Text in the error or the lane's name.
    pub search: Option<String>,
    /// The id of an error group.
    pub error_group: Option<String>,
    /// For [`Client::stuck_lanes`].
    pub state: Option<String>,
    /// For [`Client::resume_parked`]: the latest time at which a lane may have parked.
    pub until: Option<String>,
    /// For listings.
    pub limit: Option<u32>,
    /// For listings: rows to skip.
    pub skip: Option<u32>,
}

impl StuckQuery {
    fn path(&self, route: &str) -> String {
        with_query(
            route,
            [
                ("kind", self.kind.clone()),
                ("queue", self.queue.clone()),
                ("search", self.search.clone()),
                ("group", self.error_group.clone()),
                ("state", self.state.clone()),
                ("until", self.until.clone()),
                ("limit", self.limit.map(|limit| limit.to_string())),
                ("offset", self.skip.map(|skip| skip.to_string())),
            ],
        )
    }
}

/// Names the head of a lane or FIFO group, or a single message.
///
/// With `offset` or `message_id`, an action fails with 409 instead of reaching another message, so it is safe
/// to retry.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct LaneTarget {
    pub queue: String,
    /// `lane` or `message`. Needed only if queues of both kinds have the name.
    pub kind: Option<String>,
    /// The lane or FIFO group.
    pub lane: Option<String>,
    /// Needed if a lane queue has several.
    pub consumer_group: Option<String>,
    pub offset: Option<u64>,
    /// In a lane queue, the transaction id.
    pub message_id: Option<String>,
    /// An action changes nothing.
    pub dry_run: bool,
}

impl LaneTarget {
    /// The head of a lane or FIFO group.
    pub fn lane(queue: &str, lane: &str) -> Self {
        Self {
            queue: queue.to_owned(),
            lane: Some(lane.to_owned()),
            ..Self::default()
        }
    }

    /// A message of a message queue.
    pub fn message(queue: &str, message_id: &str) -> Self {
        Self {
            queue: queue.to_owned(),
            message_id: Some(message_id.to_owned()),
            ..Self::default()
        }
    }

    fn path(&self, route: &str) -> String {
        with_query(
            route,
            [
                ("kind", self.kind.clone()),
                ("queue", Some(self.queue.clone())),
                ("lane", self.lane.clone()),
                ("consumerGroup", self.consumer_group.clone()),
                ("offset", self.offset.map(|offset| offset.to_string())),
                ("messageId", self.message_id.clone()),
                ("dryRun", flag(self.dry_run)),
            ],
        )
    }
}

/// What to do with the head of a lane.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HeadAction {
    /// Ends its backoff.
    Retry,
    /// Ends its lease without counting a failure.
    Release,
    DeadLetter,
    /// Passes over it. A message queue deletes it.
    Skip,
    /// Resumes a parked lane with fresh retries.
    Resume,
    /// The same with this payload in place of the head's. The target must name the message.
    ResumeCorrected(String),
}

impl Client {
    /// Lists stuck lanes and blocked FIFO groups: parked ones first, then by backlog.
    pub async fn stuck_lanes(&self, query: &StuckQuery) -> Result<StuckLanes, ClientError> {
        self.get(&query.path("/v1/lanes/stuck")).await
    }

    /// Groups parked lanes by error.
    pub async fn parked_groups(&self, query: &StuckQuery) -> Result<ParkedGroups, ClientError> {
        self.get(&query.path("/v1/lanes/parked")).await
    }

    /// Like [`Self::parked_groups`], but errors that differ only in ids and numbers share a group.
    pub async fn parked_pattern_groups(&self, query: &StuckQuery) -> Result<ParkedGroups, ClientError> {
        let path = query.path("/v1/lanes/parked");
        self.get(&with_query(&path, [("groupBy", Some("pattern".to_owned()))]))
            .await
    }

    /// Resumes all parked lanes that match. After an error some may be done, and a repeat does the rest.
    pub async fn resume_parked(
        &self,
        query: &StuckQuery,
        dry_run: bool,
    ) -> Result<ResumedLanes, ClientError> {
        let path = with_query(
            &query.path("/v1/lanes/parked/resume"),
            [("dryRun", flag(dry_run))],
        );
        self.post(&path, &Map::new()).await
    }

    /// Reads a head with its payload.
    pub async fn lane_head(&self, target: &LaneTarget) -> Result<LaneHead, ClientError> {
        self.get(&target.path("/v1/lanes/head")).await
    }

    /// Acts on the head of a lane or FIFO group, or on a message of a standard queue.
    pub async fn act_on_head(
        &self,
        target: &LaneTarget,
        action: &HeadAction,
    ) -> Result<HeadResult, ClientError> {
        let route = match action {
            HeadAction::Retry => "/v1/lanes/retry",
            HeadAction::Release => "/v1/lanes/release",
            HeadAction::DeadLetter => "/v1/lanes/dead-letter",
            HeadAction::Skip => "/v1/lanes/skip",
            HeadAction::Resume => "/v1/lanes/resume",
            HeadAction::ResumeCorrected(payload) => {
                let mut body = CorrectedPayload::default();
                body.payload.clone_from(payload);
                return self.post(&target.path("/v1/lanes/resume-corrected"), &body).await;
            }
        };
        self.post(&target.path(route), &Map::new()).await
    }

    /// Deletes one message for all consumers. In a lane queue the lane's earlier messages go too, which needs
    /// `with_earlier`.
    pub async fn delete_message(
        &self,
        target: &LaneTarget,
        with_earlier: bool,
    ) -> Result<DeletedMessages, ClientError> {
        let path = with_query(
            &target.path("/v1/messages/delete"),
            [("withEarlier", flag(with_earlier))],
        );
        self.post(&path, &Map::new()).await
    }
}

fn flag(is_set: bool) -> Option<String> {
    is_set.then(|| "true".to_owned())
}

fn with_query<const N: usize>(route: &str, parameters: [(&str, Option<String>); N]) -> String {
    let mut path = route.to_owned();
    for (name, value) in parameters {
        if let Some(value) = value {
            push_query(&mut path, name, &value);
        }
    }
    path
}
