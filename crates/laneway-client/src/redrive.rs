//! Dead letters: listing, replaying, deleting.

use laneway_wire::dead_letters::ReplayOptions;
use laneway_wire::{DeadLetterList, DeleteDeadLettersResponse, PurgeDeadLettersResponse, ReplayResponse};

use crate::path::{push_given, push_query, push_segment};
use crate::{Client, ClientError};

/// Which dead letters to list.
#[derive(Clone, Debug, Default)]
pub struct DeadLetterQuery {
    /// Only of this queue.
    pub queue: Option<String>,
    /// Only of this group.
    pub group: Option<String>,
    /// Most rows; `None` = the broker's default.
    pub limit: Option<u32>,
    /// Rows to skip.
    pub skip: u32,
}

/// Further conditions on the dead letters to list.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DeadLetterScope {
    /// Only of lanes with this name.
    pub lane: Option<String>,
    /// Failed at or after this RFC 3339 time.
    pub from: Option<String>,
    /// Failed at or before this time.
    pub to: Option<String>,
}

/// Which dead letter to replay.
#[derive(Clone, Debug)]
pub enum DeadLetter {
    /// The newest row of a message.
    Message {
        /// Lane id.
        lane_id: String,
        /// Transaction id.
        transaction_id: String,
    },
    /// By row id.
    Row(String),
}

impl Client {
    /// Lists the dead letters within `scope`, newest first.
    pub async fn dead_letters_in(
        &self,
        query: &DeadLetterQuery,
        scope: &DeadLetterScope,
    ) -> Result<DeadLetterList<'static>, ClientError> {
        let mut path = String::from("/api/v1/dlq");
        push_given(
            &mut path,
            [
                ("partition", scope.lane.as_deref()),
                ("from", scope.from.as_deref()),
                ("to", scope.to.as_deref()),
            ],
        );
        if let Some(queue) = &query.queue {
            push_query(&mut path, "queue", queue);
        }
        if let Some(group) = &query.group {
            push_query(&mut path, "consumerGroup", group);
        }
        if let Some(limit) = query.limit {
            push_query(&mut path, "limit", &limit.to_string());
        }
        if query.skip > 0 {
            push_query(&mut path, "offset", &query.skip.to_string());
        }
        self.get(&path).await
    }

    /// Puts a dead letter back at its lane's tail and removes its row, in one step, or pushes it to another
    /// lane or with another payload first; a refusal with status 404 when there is no such row.
    pub async fn replay_with(
        &self,
        dead_letter: &DeadLetter,
        options: &ReplayOptions<'_>,
    ) -> Result<ReplayResponse<'static>, ClientError> {
        self.post(&replay_path(dead_letter), options).await
    }

    /// Deletes the dead letters of a message; a refusal with status 404 when there is none.
    pub async fn delete_dead_letters(
        &self,
        lane_id: &str,
        transaction_id: &str,
    ) -> Result<DeleteDeadLettersResponse<'static>, ClientError> {
        self.delete(&message_path(lane_id, transaction_id)).await
    }

    /// Deletes the dead letters of a queue, or of one group on it. After an error some may be gone; a repeat
    /// deletes the rest.
    pub async fn purge_dead_letters(
        &self,
        queue: &str,
        group: Option<&str>,
    ) -> Result<PurgeDeadLettersResponse<'static>, ClientError> {
        let mut path = String::from("/api/v1/dlq");
        push_query(&mut path, "queue", queue);
        if let Some(group) = group {
            push_query(&mut path, "consumerGroup", group);
        }
        self.delete(&path).await
    }
}

fn replay_path(dead_letter: &DeadLetter) -> String {
    match dead_letter {
        DeadLetter::Message {
            lane_id,
            transaction_id,
        } => message_path(lane_id, transaction_id) + "/retry",
        DeadLetter::Row(id) => {
            let mut path = String::from("/api/v1/dlq");
            push_segment(&mut path, id);
            path + "/replay"
        }
    }
}

pub(crate) fn message_path(lane_id: &str, transaction_id: &str) -> String {
    let mut path = String::from("/api/v1/messages");
    push_segment(&mut path, lane_id);
    push_segment(&mut path, transaction_id);
    path
}
