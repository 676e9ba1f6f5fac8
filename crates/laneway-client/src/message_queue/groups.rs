//! The groups, or tenants, of a standard queue.

use laneway_wire::queues::{
    GroupLimitRequest, GroupPauseRequest, GroupRequest, GroupSettings, KeyLimits, PurgeResponse, QueueGroup,
    QueueGroupPage,
};

use crate::path::{push_given, push_query};
use crate::{ClientError, MessageQueue};

impl MessageQueue {
    /// Lists up to `limit` groups, those with the most waiting messages first.
    pub async fn list_groups(&self, limit: u32, cursor: Option<&str>) -> Result<QueueGroupPage, ClientError> {
        let (mut path, limit) = (self.path(&["groups"]), limit.to_string());
        push_given(&mut path, [("limit", Some(limit.as_str())), ("cursor", cursor)]);
        self.client.get(&path).await
    }

    /// Reads one group. One without messages has counts of 0.
    pub async fn describe_group(&self, group: &str) -> Result<QueueGroup, ClientError> {
        let mut path = self.path(&["groups"]);
        push_query(&mut path, "groupId", group);
        let page: QueueGroupPage = self.client.get(&path).await?;
        let found = page.groups.into_iter().find(|one| one.settings.group_id == group);
        Ok(found.unwrap_or_default())
    }

    /// Stops the deliveries of one group, for some seconds or until it is resumed.
    pub async fn pause_group(&self, group: &str, seconds: Option<u32>) -> Result<GroupSettings, ClientError> {
        let mut request = GroupPauseRequest::default();
        group.clone_into(&mut request.group_id);
        request.seconds = seconds;
        self.client.post(&self.path(&["groups", "pause"]), &request).await
    }

    /// Ends the pause of one group.
    pub async fn resume_group(&self, group: &str) -> Result<GroupSettings, ClientError> {
        self.client
            .post(&self.path(&["groups", "resume"]), &named(group))
            .await
    }

    /// Gives one group a limit in place of the queue's `perKey`. An empty limit removes the group's own.
    pub async fn limit_group(&self, group: &str, limit: KeyLimits) -> Result<GroupSettings, ClientError> {
        let mut request = GroupLimitRequest::default();
        group.clone_into(&mut request.group_id);
        request.rate = limit.rate;
        request.max_in_flight = limit.max_in_flight;
        self.client.post(&self.path(&["groups", "limit"]), &request).await
    }

    /// Deletes one group's messages that wait only for a consumer.
    pub async fn purge_group(&self, group: &str) -> Result<PurgeResponse, ClientError> {
        self.client
            .post(&self.path(&["groups", "purge"]), &named(group))
            .await
    }
}

fn named(group: &str) -> GroupRequest {
    let mut request = GroupRequest::default();
    group.clone_into(&mut request.group_id);
    request
}
