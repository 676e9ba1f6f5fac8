//! Publishing: applies the filters, and stores each message once with the list of its subscribers.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use laneway_node::memory::{MemoryCharge, MemoryKind};
use laneway_node::messages::{Controls, MessageId, NewMessage, SentMessage};

use crate::directory::Routes;
use crate::error::{Error, Result};
use crate::filter::{COMPARISONS_MAX, Subject};
use crate::ids::{hash_hex, new_id, sha256_hex};
use crate::queues::{Holder, named};
use crate::record::{Record, Target};
use crate::topics::Topics;
use crate::types::{Endpoint, Publish, Topic, TopicRef};
use crate::validate;

/// The most that one send to a queue takes. The lists of subscribers can make a small publish larger.
const SEND_BYTES_MAX: usize = 16 << 20;

/// A topic and its subscriptions as they are now. It is for one request.
pub struct Publisher {
    topics: Topics,
    topic: Arc<Topic>,
    routes: Arc<Routes>,
}

/// What becomes of a valid message.
struct Plan {
    /// Subscriptions whose filters withheld it.
    filtered: u64,
    is_stored: bool,
}

/// The records of a publish, for the inbox.
#[derive(Default)]
struct Records {
    messages: Vec<(NewMessage, Controls)>,
    charges: Vec<MemoryCharge>,
}

impl Topics {
    pub async fn publish_to(&self, name: &TopicRef) -> Result<Publisher> {
        let topic = self.stored_topic(name).await?.value;
        let routes = self.directory().routes(topic.id);
        Ok(Publisher {
            topics: self.clone(),
            topic,
            routes,
        })
    }
}

impl Publisher {
    pub fn topic(&self) -> &Topic {
        &self.topic
    }

    /// Returns one result for each message once they are durable. An invalid message fails alone.
    ///
    /// `origin` is the base URL of the envelope's links, or empty for the node's own. `key` is an idempotency
    /// key.
    pub async fn publish(
        &self,
        messages: Vec<Publish>,
        origin: &str,
        key: Option<&str>,
    ) -> Result<Vec<Result<SentMessage>>> {
        validate::batch(&messages)?;
        let (plans, stored) = self.plan(messages, origin)?;
        let mut sent = self.store(stored.messages, key).await?.into_iter();
        let counters = self.topics.counters();
        let complete = |plan: Result<Plan>| {
            let Plan { filtered, is_stored } = plan?;
            let sent = if is_stored {
                sent.next().expect("one result for each stored message")?
            } else {
                SentMessage {
                    id: MessageId(new_id(self.topics.messages().now()).0),
                    seq: 0,
                    duplicate: false,
                    job: None,
                    chosen_id: None,
                }
            };
            if !sent.duplicate {
                counters.published.fetch_add(1, Relaxed);
                counters.filtered.fetch_add(filtered, Relaxed);
            }
            Ok(sent)
        };
        Ok(plans.into_iter().map(complete).collect())
    }

    fn plan(&self, messages: Vec<Publish>, origin: &str) -> Result<(Vec<Result<Plan>>, Records)> {
        let (topic, queues) = (&*self.topic, self.topics.messages());
        let (mut plans, mut stored, mut encrypted) = (Vec::new(), Records::default(), BTreeMap::new());
        let memory = self.topics.0.node.memory();
        for message in messages {
            if let Err(error) = validate::message(topic, &message, queues.attribute_prefix()) {
                plans.push(Err(error));
                continue;
            }
            let subject = Subject::new(message.body.as_bytes(), &message.attributes);
            let _parsed = memory.try_charge(
                MemoryKind::Requests,
                subject.parsed_bytes(self.routes.filters_body),
            )?;
            let matching = self.routes.index().matching(&subject);
            if subject.is_too_costly() {
                plans.push(Err(Error::invalid(format!(
                    "the topic's filter policies need over {COMPARISONS_MAX} comparisons for the arrays of this message"
                ))));
                continue;
            }
            let targets: Vec<_> = matching.iter().map(|one| Target::of(one)).collect();
            // Deduplication and a FIFO topic's sequence numbers need the inbox, even without a subscriber.
            let is_stored = topic.is_fifo() || message.dedup_id.is_some() || !targets.is_empty();
            plans.push(Ok(Plan {
                filtered: (self.routes.subscriptions.len() - targets.len()) as u64,
                is_stored,
            }));
            let is_encrypted = matching.iter().any(|one| {
                *encrypted
                    .entry(one.id)
                    .or_insert_with(|| self.is_encrypted(&one.endpoint))
            });
            if is_stored {
                let record = self.to_inbox(Record {
                    topic: topic.name.clone(),
                    origin: origin.to_owned(),
                    message,
                    targets,
                    is_encrypted,
                    ..Record::default()
                });
                let bytes = record.0.body.len() as u64;
                stored
                    .charges
                    .push(memory.try_charge(MemoryKind::Requests, bytes)?);
                stored.messages.push(record);
            }
        }
        Ok((plans, stored))
    }

    fn is_encrypted(&self, endpoint: &Endpoint) -> bool {
        match endpoint {
            Endpoint::Queue(name) => {
                let queue = self
                    .topics
                    .messages()
                    .local_queue(&named(&self.topic.project, name));
                queue.is_some_and(|queue| queue.is_encrypted())
            }
            Endpoint::LaneQueue(name) => {
                let queue = self.topics.0.node.known_queue(name);
                queue.is_some_and(|queue| queue.settings.encryption_enabled)
            }
            Endpoint::Url(_) => false,
        }
    }

    /// A topic is one tenant of the standard inbox, so that topics take turns, or one group of the FIFO
    /// inbox.
    fn to_inbox(&self, mut record: Record) -> (NewMessage, Controls) {
        let lane = Some(self.topic.id.to_string());
        if !self.topic.is_fifo() {
            // The project's standard topics share the inbox, and with it one set of dedup ids.
            let given = record.message.dedup_id.take();
            if record.targets.is_empty() {
                record = Record::default();
            }
            let (mut message, job) = record.to_message();
            message.tenant = lane;
            message.dedup_id = given.map(|given| hash_hex(&(self.topic.id, given)));
            return (message, job);
        }
        let Publish {
            body,
            group_id,
            dedup_id,
            ..
        } = &mut record.message;
        let dedup_id = dedup_id.get_or_insert_with(|| sha256_hex(body.as_bytes()));
        let scope = group_id.as_ref().filter(|_| self.topic.settings.dedup_per_group);
        let dedup_id = Some(hash_hex(&(scope, dedup_id)));
        if record.targets.is_empty() {
            record = Record::default();
        }
        let (mut message, job) = record.to_message();
        (message.group_id, message.dedup_id) = (lane, dedup_id);
        (message, job)
    }

    async fn store(
        &self,
        mut messages: Vec<(NewMessage, Controls)>,
        key: Option<&str>,
    ) -> Result<Vec<Result<SentMessage>>> {
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        let (topics, project) = (&self.topics, &self.topic.project);
        let bytes = messages
            .iter()
            .map(|(message, _)| message.body.len() as u64)
            .sum();
        let _quota = Box::pin(topics.messages().reserve_for_inbox(project, bytes)).await?;
        let inbox = topics.open(&self.topic.to_ref(), Holder::Inbox).await?;
        // The records name the subscribers. After a change of those, a retry would be refused as a different
        // request.
        let mut key = key.map(|key| hash_hex(&(self.topic.id, self.routes.fingerprint, key)));
        let (mut results, count) = (Vec::new(), messages.len());
        while !messages.is_empty() {
            let mut sum = 0;
            let is_over = |(message, _): &(NewMessage, Controls)| {
                sum += message.body.len();
                sum > SEND_BYTES_MAX
            };
            let end = messages.iter().position(is_over).unwrap_or(messages.len());
            let rest = messages.split_off(end.max(1));
            match topics.store(&inbox, messages, key.as_deref()).await {
                Ok(sent) => results.extend(sent),
                Err(error) if results.is_empty() => return Err(error.into()),
                // The later ones fail too, so that none overtakes these.
                Err(error) => {
                    results.resize(count, Err(error));
                    break;
                }
            }
            (messages, key) = (rest, key.map(|key| hash_hex(&key)));
        }
        Ok(results.into_iter().map(|result| Ok(result?)).collect())
    }
}

impl fmt::Debug for Publisher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publisher").finish_non_exhaustive()
    }
}
