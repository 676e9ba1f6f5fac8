//! Finding a message by the id that its send returned, and replaying it.

use laneway_wire::dead_letters::LetterReplay;
use laneway_wire::lookup::FoundMessage;

use crate::handle::Kind;
use crate::path::{push_given, push_segment};
use crate::{Client, ClientError, Cluster, LanewayError, Queue};

impl Client {
    /// Finds a message in any queue, or in one queue and its dead-letter queue. `kind` is `lane` or
    /// `message`.
    ///
    /// Fails with `message_not_found` if nothing is known of it.
    pub async fn find_message(
        &self,
        id: &str,
        queue: Option<&str>,
        kind: Option<&str>,
    ) -> Result<FoundMessage, ClientError> {
        let mut path = String::from("/v1/messages");
        push_segment(&mut path, id);
        push_given(&mut path, [("queue", queue), ("kind", kind)]);
        self.get(&path).await
    }
}

impl Cluster {
    /// What has happened to the message or job with this id, whichever queue it is in. `None` if nothing is
    /// known of it, as after its ack in a message queue.
    pub async fn find_message(&self, id: &str) -> Result<Option<FoundMessage>, LanewayError> {
        self.find_in(id, None, None).await
    }

    async fn find_in(
        &self,
        id: &str,
        queue: Option<&str>,
        kind: Option<&str>,
    ) -> Result<Option<FoundMessage>, LanewayError> {
        let find = |client: Client| async move { client.find_message(id, queue, kind).await };
        match self.request(find).await {
            Err(error) if error.code() == "message_not_found" => Ok(None),
            result => result.map(Some),
        }
    }
}

impl Queue {
    /// Like [`Cluster::find_message`], in this queue and its dead-letter queue.
    pub async fn find_message(&self, id: &str) -> Result<Option<FoundMessage>, LanewayError> {
        self.cluster
            .find_in(id, Some(&self.name), Some(self.kind_name()))
            .await
    }

    /// Delivers a dead letter again. `id` is that of the message, of its job or of the dead letter.
    pub async fn replay(&self, id: &str) -> Result<(), LanewayError> {
        let (kind, options) = (Some(self.kind_name()), &LetterReplay::default());
        let replay =
            |client: Client| async move { client.replay_dead_letter(&self.name, kind, id, options).await };
        self.cluster.request_at_most_once(replay).await.map(drop)
    }

    fn kind_name(&self) -> &'static str {
        match self.kind {
            Kind::Lane => "lane",
            Kind::Message => "message",
        }
    }
}
