//! Creating, confirming, changing and deleting subscriptions.

use std::sync::Arc;

use laneway_node::messages::{ErrorCode, Page, PageRequest, ResourceId, WallTime};

use crate::directory::{Row, Stored, subscription_key};
use crate::error::{Error, Result};
use crate::ids::new_id;
use crate::queues::{Holder, named};
use crate::record::{Record, Target};
use crate::topics::{Topics, take_page};
use crate::types::{Confirmation, Endpoint, Subscription, SubscriptionSettings, Topic, TopicRef};
use crate::validate;

const PER_TOPIC_MAX: usize = 2_000;
const PER_PROJECT_MAX: u64 = 30_000;
const CONFIRMATION_SECONDS: u64 = 2 * 86_400;

impl Topics {
    /// Subscribes with the default settings as `edit` changes them. An existing subscription of the endpoint
    /// is returned if `edit` would not change it. The flag tells whether it was created.
    ///
    /// With `confirm_at`, which is this service's base URL, a URL is asked to confirm and gets nothing else
    /// until it has.
    pub async fn subscribe(
        &self,
        topic: &TopicRef,
        endpoint: Endpoint,
        confirm_at: Option<&str>,
        edit: impl Fn(&mut SubscriptionSettings),
    ) -> Result<(Subscription, bool)> {
        let (subscription, created) = loop {
            let topic = self.stored_topic(topic).await?.value;
            let now = self.messages().now();
            let mut new = Subscription::new(&topic, endpoint.clone(), confirm_at.is_some(), now);
            edit(&mut new.settings);
            self.check_endpoint(&new).await?;
            self.check_settings(&new).await?;
            let key = subscription_key(topic.id, &endpoint);
            let existing = self.directory().subscription_at(key).cloned();
            let revision = match existing {
                Some(found) if found.value.has_expired(now) => found.revision,
                Some(found) => {
                    let mut settings = found.value.settings.clone();
                    edit(&mut settings);
                    // The protocol that created the subscription has decided this.
                    settings.set_drops_failed_copies(found.value.settings.drops_failed_copies());
                    if settings != found.value.settings {
                        return Err(Error::SubscriptionExists);
                    }
                    break (Subscription::clone(&found.value), false);
                }
                None => self.check_room(&topic).map(|()| 0)?,
            };
            if self
                .write(key, revision, Some(Row::Subscription(new.clone())))
                .await?
            {
                break (new, true);
            }
        };
        if let Some(origin) = confirm_at.filter(|_| subscription.is_pending()) {
            let asked = Box::pin(self.request_confirmation(&subscription, origin)).await;
            if asked.is_err() && created {
                // Nobody could confirm it. If this fails too, it expires.
                let _ = Box::pin(self.unsubscribe(&topic.project, subscription.id)).await;
            }
            asked?;
        }
        Ok((subscription, created))
    }

    /// The token identifies the subscription in any project, and proves the right to confirm it. Repeatable.
    pub async fn confirm(&self, topic_name: &str, token: &str) -> Result<Subscription> {
        let invalid = || Error::invalid("the token is not valid for this topic, or has expired");
        let parse = |text| u128::from_str_radix(text, 16).ok();
        let parts = token.split_at_checked(32).filter(|_| token.len() == 64);
        let parsed = parts.and_then(|(key, secret)| parse(key).zip(parse(secret)));
        let (key, secret) = parsed.ok_or_else(invalid)?;
        loop {
            self.sync().await?;
            let stored = self.directory().subscription_at(key).cloned();
            let now = self.messages().now();
            let stored =
                stored.filter(|one| one.value.topic.name == topic_name && !one.value.has_expired(now));
            let Stored { revision, value, .. } = stored.ok_or_else(invalid)?;
            let mut confirmed = Subscription::clone(&value);
            let asked = confirmed.confirmation.as_mut();
            asked
                .filter(|asked| asked.secret == secret)
                .ok_or_else(invalid)?
                .is_confirmed = true;
            let row = Row::Subscription(confirmed.clone());
            if !value.is_pending() || self.write(key, revision, Some(row)).await? {
                return Ok(confirmed);
            }
        }
    }

    pub async fn subscription(&self, project: &str, id: ResourceId) -> Result<Subscription> {
        Ok(Subscription::clone(
            &self.stored_subscription(project, id).await?.value,
        ))
    }

    /// `edit` runs again if another change comes first.
    pub async fn update_subscription(
        &self,
        project: &str,
        id: ResourceId,
        edit: impl Fn(&mut SubscriptionSettings),
    ) -> Result<Subscription> {
        loop {
            let Stored {
                key, revision, value, ..
            } = self.stored_subscription(project, id).await?;
            let mut changed = Subscription::clone(&value);
            edit(&mut changed.settings);
            if changed == *value {
                return Ok(changed);
            }
            self.check_settings(&changed).await?;
            if self
                .write(key, revision, Some(Row::Subscription(changed.clone())))
                .await?
            {
                return Ok(changed);
            }
        }
    }

    /// Also deletes its backlog.
    pub async fn unsubscribe(&self, project: &str, id: ResourceId) -> Result<()> {
        loop {
            let stored = self.stored_subscription(project, id).await?;
            if self.write(stored.key, stored.revision, None).await? {
                self.delete_backlogs_of(&[id].into()).await;
                return Ok(());
            }
        }
    }

    /// Lists the subscriptions of one topic or of all, oldest first. `filter` is given each one's topic name.
    pub async fn list_subscriptions(
        &self,
        project: &str,
        topic: Option<&str>,
        page: &PageRequest,
        filter: impl Fn(&str) -> bool,
    ) -> Result<Page<Subscription>> {
        self.sync().await?;
        let directory = self.directory();
        let find = |name| {
            directory
                .topic(&TopicRef::new(project, name))
                .ok_or(Error::TopicNotFound)
        };
        let topic = topic.map(find).transpose()?;
        let after = page.cursor.as_deref().map_or(Ok(ResourceId(0)), str::parse);
        let after = after.map_err(|_| Error::invalid_cursor())?;
        let all: Box<dyn Iterator<Item = &Subscription>> = match topic {
            Some(topic) => Box::new(directory.of_topic_after(topic.value.id, after)),
            None => Box::new(directory.of_project_after(project, after)),
        };
        let shown = all.filter(|one| filter(&one.topic.name)).cloned();
        Ok(take_page(shown, page, |last| last.id.to_string()))
    }

    async fn stored_subscription(&self, project: &str, id: ResourceId) -> Result<Stored<Subscription>> {
        self.sync().await?;
        let found = self.directory().subscription(project, id).cloned();
        found.ok_or(Error::SubscriptionNotFound)
    }

    /// `None` if it was deleted. Unlike the public reads, it returns one that this node knows without a round
    /// trip.
    pub(crate) async fn find_subscription(
        &self,
        project: &str,
        id: ResourceId,
    ) -> Result<Option<Arc<Subscription>>> {
        if self.directory().subscription(project, id).is_none() {
            self.sync().await?;
        }
        let found = self.directory().subscription(project, id).cloned();
        Ok(found.map(|stored| stored.value))
    }

    async fn check_endpoint(&self, subscription: &Subscription) -> Result<()> {
        match &subscription.endpoint {
            Endpoint::Queue(name) => {
                validate::queue_name(name)?;
                self.check_queue_type(&subscription.topic, name).await
            }
            Endpoint::LaneQueue(name) => Box::pin(self.check_lane_queue(&subscription.topic, name)).await,
            Endpoint::Url(_) if subscription.topic.is_fifo() => {
                Err(Error::invalid("only queues can subscribe to a fifo topic"))
            }
            Endpoint::Url(url) => self.0.options.outbound.check_url(url).map_err(Error::Invalid),
        }
    }

    async fn check_settings(&self, subscription: &Subscription) -> Result<()> {
        validate::subscription(&subscription.endpoint, &subscription.settings)?;
        match &subscription.settings.dead_letter_queue {
            Some(name) => self.check_queue_type(&subscription.topic, name).await,
            None => Ok(()),
        }
    }

    /// A FIFO queue needs a group id, which the messages of a standard topic may lack.
    async fn check_queue_type(&self, topic: &TopicRef, name: &str) -> Result<()> {
        if topic.is_fifo() {
            return Ok(());
        }
        let is_fifo = match Box::pin(self.messages().queue(&named(&topic.project, name))).await {
            Err(error) if error.code == ErrorCode::QueueNotFound => name.ends_with(".fifo"),
            queue => queue?.is_fifo(),
        };
        if is_fifo {
            return Err(Error::invalid(format!(
                "a standard topic cannot deliver to the fifo queue {name}"
            )));
        }
        Ok(())
    }

    fn check_room(&self, topic: &Topic) -> Result<()> {
        let quota = self.messages().subscriptions_quota(&topic.project);
        let limit = quota.unwrap_or(u64::MAX).min(PER_PROJECT_MAX);
        let directory = self.directory();
        if directory.subscription_count(topic.id) >= PER_TOPIC_MAX {
            return Err(Error::LimitReached(format!(
                "a topic can have at most {PER_TOPIC_MAX} subscriptions"
            )));
        }
        if directory.counts(&topic.project).1 as u64 >= limit {
            return Err(Error::LimitReached(format!(
                "the topics of this project can have at most {limit} subscriptions"
            )));
        }
        Ok(())
    }

    /// The request goes through the backlog, so that it is durable and retried like a notification.
    async fn request_confirmation(&self, subscription: &Subscription, origin: &str) -> Result<()> {
        let key = subscription_key(subscription.topic_id, &subscription.endpoint);
        let asked = subscription.confirmation.as_ref();
        let record = Record {
            topic: subscription.topic.name.clone(),
            origin: origin.to_owned(),
            targets: vec![Target::of(subscription)],
            token: asked.map(|asked| format!("{key:032x}{:032x}", asked.secret)),
            ..Record::default()
        };
        let backlog = self
            .open(&subscription.topic, Holder::backlog(subscription))
            .await?;
        for result in self.store(&backlog, vec![record.to_message()], None).await? {
            result?;
        }
        Ok(())
    }
}

impl Subscription {
    fn new(topic: &Topic, endpoint: Endpoint, asks_urls: bool, now: WallTime) -> Self {
        let confirmation = (asks_urls && matches!(endpoint, Endpoint::Url(_))).then(|| Confirmation {
            secret: rand::random(),
            expires: now.plus_seconds(CONFIRMATION_SECONDS),
            is_confirmed: false,
        });
        Self {
            id: new_id(now),
            topic: topic.to_ref(),
            topic_id: topic.id,
            endpoint,
            settings: SubscriptionSettings::default(),
            created: now,
            confirmation,
        }
    }

    /// Whether it was not confirmed in time.
    pub(crate) fn has_expired(&self, now: WallTime) -> bool {
        self.is_pending()
            && self
                .confirmation
                .as_ref()
                .is_some_and(|asked| asked.expires < now)
    }
}
