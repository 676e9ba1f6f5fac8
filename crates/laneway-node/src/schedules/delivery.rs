//! Turns a run into a message, and stores it exactly once, however late and by however many nodes it is sent.
//!
//! A message queue stores a run only if its time is after that of the schedule's last one, so sending again
//! is harmless, and the progress is written afterwards. For a lane queue, one transaction compares and sets
//! the progress and pushes.

use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use laneway_core::ids::MessageId;
use laneway_core::messages::controls::Once;
use laneway_core::messages::jobs::JobId;
use laneway_core::messages::uuid_v7;
use laneway_core::time::WallTime;
use laneway_storage::codec;
use xxhash_rust::xxh3::xxh3_128;

use super::progress::{Progress, Push};
use super::{Content, Schedules, Stored, invalid, wall_time};
use crate::api::{ErrorClass, PushItem, RequestError};
use crate::encryption::is_sealed;
use crate::lanes::annotations::Annotations;
use crate::messages::outgoing::{Controls, Outgoing, Unique};
use crate::messages::{self, Attribute, ErrorCode, NewMessage, Queue, QueueKey, QueueRef, SentMessage};
use crate::routing::unreadable;

const CONTENT_BYTES_MAX: usize = 64 << 10;
const ATTRIBUTES_MAX: usize = 10;

/// With the reserved ones, these fit in the 8 KiB of headers that a client may push again.
const LANE_ATTRIBUTES_BYTES_MAX: usize = 7 << 10;

const IDEMPOTENCY_SECONDS: u64 = 600;

/// The message of a manual run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivered {
    pub id: MessageId,
    /// The unique key was taken, and `id` is that of its message.
    pub duplicate: bool,
    pub job: Option<JobId>,
}

pub(super) enum Target {
    Messages(Arc<Queue>),
    Lane { is_encrypted: bool },
}

impl Target {
    fn is_encrypted(&self) -> bool {
        match self {
            Self::Messages(queue) => queue.is_encrypted(),
            Self::Lane { is_encrypted } => *is_encrypted,
        }
    }
}

/// One run of a schedule. Everything in its message follows from this, so a repeat sends the same message.
#[derive(Clone, Copy)]
struct Run<'a> {
    stored: &'a Stored,
    content: &'a Content,
    time: WallTime,
    /// Tells a manual run from others at the same time.
    manual: Option<u128>,
}

impl Run<'_> {
    fn token(self) -> u128 {
        xxh3_128(&codec::encode(&(self.stored.id, self.time, self.manual)))
    }

    fn lane_message_id(self) -> MessageId {
        MessageId(uuid_v7(self.time, self.token()))
    }

    fn reserved(self, prefix: &str) -> [(String, String); 2] {
        let micros = i64::try_from(self.time.0).unwrap_or(i64::MAX);
        let time = Timestamp::from_microsecond(micros).unwrap_or(Timestamp::MAX);
        [
            (format!("{prefix}schedule"), self.stored.name.clone()),
            (format!("{prefix}scheduledAt"), format!("{time:.3}")),
        ]
    }

    fn outgoing(self, queue: &Queue, prefix: &str) -> Outgoing {
        let (definition, attributes) = (&self.stored.definition, &self.content.attributes);
        let message = NewMessage {
            body: self.content.body.clone().into(),
            attributes: attributes
                .iter()
                .map(|(name, value)| Attribute::text(name, value))
                .collect(),
            group_id: definition.group_id.clone(),
            // All runs have the same body, so its hash must not be their dedup id. `once` turns that off by
            // itself.
            dedup_id: (queue.settings.content_based_dedup && self.manual.is_some())
                .then(|| format!("{:032x}", self.token())),
            ..NewMessage::default()
        };
        let controls = Controls {
            priority: definition.priority.unwrap_or(0),
            unique: definition
                .unique_key
                .clone()
                .map(|key| Unique { key, replaces: false }),
            ttl_ms: definition.ttl_seconds.map(|seconds| u64::from(seconds) * 1000),
            encrypts: is_sealed(&self.stored.content),
            once: self.manual.is_none().then_some(Once {
                source: self.stored.id,
                sequence: self.time.0,
            }),
            reserved: self
                .reserved(prefix)
                .map(|(name, value)| Attribute::text(name, value))
                .into(),
            ..Controls::default()
        };
        let mut outgoing = Outgoing::from((message, controls));
        if let Some((keep_seconds, retry)) = definition.job {
            (outgoing.keep_seconds, outgoing.job.retry) = (Some(keep_seconds), retry);
            outgoing.job.cost = definition.cost;
        }
        outgoing
    }

    fn push(self, prefix: &str) -> Push {
        let (definition, body) = (&self.stored.definition, &self.content.body);
        let payload = match crate::bounded_json::parse_payload(body.as_bytes()) {
            Ok(_) => body.trim().to_owned(),
            Err(_) => json(body),
        };
        let mut headers = self.content.attributes.clone();
        headers.extend(self.reserved(prefix));
        let annotations = Annotations {
            id: Some(self.lane_message_id()),
            headers: Some(&json(&headers)),
            producer: None,
        };
        let item = PushItem {
            queue: definition.queue.as_str().into(),
            lane: definition.lane.as_deref().unwrap_or_default().into(),
            transaction_id: self.lane_message_id().to_string().into(),
            trace_id: None,
            producer: annotations.write(),
            payload: payload.into(),
        };
        (item, is_sealed(&self.stored.content))
    }
}

impl Schedules {
    /// Sends the run at `second`, and records it in the progress. `None` if another runner has changed that.
    pub(super) async fn send_scheduled(
        &self,
        stored: &Stored,
        second: u64,
        version: u64,
    ) -> Result<Option<Progress>, RequestError> {
        let run = Run {
            stored,
            content: &self.open(stored)?,
            time: wall_time(second),
            manual: None,
        };
        let push = match self.target(stored).await? {
            Target::Messages(queue) => self.send(&queue, run, None).await.map(|_| None)?,
            Target::Lane { .. } => Some(run.push(self.messages.attribute_prefix())),
        };
        let progress = Progress {
            through: second,
            last_run: Some(second),
            error: None,
            version,
        };
        self.write_progress(stored.id, progress, push).await
    }

    /// The time of the first request with a key is remembered, so that a repeat describes the same run.
    pub(super) async fn send_manual(
        &self,
        stored: &Stored,
        key: Option<&str>,
    ) -> Result<Delivered, RequestError> {
        let token = key.map_or_else(rand::random, |key| xxh3_128(&codec::encode(&(stored.id, key))));
        let mut run = Run {
            stored,
            content: &self.open(stored)?,
            time: self.now(),
            manual: Some(token),
        };
        let Target::Messages(queue) = self.target(stored).await? else {
            let push = run.push(self.messages.attribute_prefix());
            let seconds = key.map_or(1, |_| IDEMPOTENCY_SECONDS);
            run.time = self.remember(token, run.time, seconds, Some(push)).await?;
            return Ok(Delivered {
                id: run.lane_message_id(),
                duplicate: false,
                job: None,
            });
        };
        if key.is_some() {
            run.time = self.remember(token, run.time, IDEMPOTENCY_SECONDS, None).await?;
        }
        let key = key.map(|_| format!("{:032x}", run.token()));
        self.send(&queue, run, key.as_deref()).await
    }

    /// Checks that the queue exists and accepts the message, and returns the content as it is to be stored.
    pub(super) async fn check_and_seal(
        &self,
        stored: &Stored,
        content: &Content,
    ) -> Result<Bytes, RequestError> {
        let attributes = content
            .attributes
            .iter()
            .map(|(name, value)| name.len() + value.len());
        let bytes = content.body.len() + attributes.sum::<usize>();
        if bytes > CONTENT_BYTES_MAX {
            let text =
                format!("message has {bytes} bytes, and the limit in a schedule is {CONTENT_BYTES_MAX}");
            return Err(request_error(messages::Error::new(
                ErrorCode::MessageTooLarge,
                text,
            )));
        }
        let target = self.target(stored).await.map_err(|error| match error.class {
            ErrorClass::NotFound if stored.definition.lane.is_some() => invalid(error),
            ErrorClass::NotFound => invalid(format_args!("{error}; for a lane queue, give lane too")),
            _ => error,
        })?;
        let prefix = self.messages.attribute_prefix();
        if let Target::Messages(queue) = &target {
            let run = Run {
                stored,
                content,
                time: stored.updated,
                manual: None,
            };
            let outgoing = run.outgoing(queue, prefix);
            self.messages.check_outgoing(queue, &outgoing).map_err(|error| {
                request_error(messages::Error::new(error.code, format_args!("message: {error}")))
            })?;
        } else {
            self.check_lane_message(stored, content)?;
        }
        let plain = codec::encode(content);
        if target.is_encrypted() {
            return self.lanes.keyring.seal(&stored.definition.queue, &plain);
        }
        Ok(plain.into())
    }

    /// The content sealed with the current key, if it has an older one, or if its queue has become encrypted.
    pub(super) async fn reseal(&self, stored: &Stored) -> Option<Bytes> {
        let (keyring, mut content) = (&self.lanes.keyring, stored.content.clone());
        let is_needed = keyring.would_seal_anew(&content)
            && (is_sealed(&content) || self.target(stored).await.ok()?.is_encrypted());
        is_needed.then(|| keyring.open_payload(&mut content))?.ok()?;
        keyring.seal(&stored.definition.queue, &content).ok()
    }

    pub(super) fn open(&self, stored: &Stored) -> Result<Content, RequestError> {
        let mut content = stored.content.clone();
        self.lanes.keyring.open_payload(&mut content)?;
        codec::decode(&content).map_err(|error| unreadable(&error))
    }

    /// Fails with `NotFound` if the queue does not exist. A push would create a lane queue that was deleted
    /// on purpose.
    pub(super) async fn target(&self, stored: &Stored) -> Result<Target, RequestError> {
        let name = &stored.definition.queue;
        let missing = |text| request_error(messages::Error::new(ErrorCode::QueueNotFound, text));
        if stored.definition.lane.is_some() {
            let row = self.lanes.known_queue(name);
            let row = row.ok_or_else(|| missing(format!("lane queue {name:?} does not exist")))?;
            return Ok(Target::Lane {
                is_encrypted: row.settings.encryption_enabled,
            });
        }
        let queue = QueueRef {
            project: stored.project.clone(),
            key: QueueKey::Name(name.clone()),
        };
        match self.messages.resolve(&queue).await {
            Ok(queue) => Ok(Target::Messages(queue)),
            Err(error) if error.code == ErrorCode::QueueNotFound => {
                Err(missing(format!("queue {name:?} does not exist")))
            }
            Err(error) => Err(request_error(error)),
        }
    }

    async fn send(&self, queue: &Queue, run: Run<'_>, key: Option<&str>) -> Result<Delivered, RequestError> {
        let batch = vec![run.outgoing(queue, self.messages.attribute_prefix())];
        let results = self.messages.send(&queue.into(), batch, key).await;
        let SentMessage {
            id, duplicate, job, ..
        } = results
            .and_then(|mut results| results.remove(0))
            .map_err(request_error)?;
        Ok(Delivered { id, duplicate, job })
    }

    fn check_lane_message(&self, stored: &Stored, content: &Content) -> Result<(), RequestError> {
        let (definition, attributes) = (&stored.definition, &content.attributes);
        let options = [
            ("groupId", definition.group_id.is_some()),
            ("priority", definition.priority.is_some()),
            ("ttl", definition.ttl_seconds.is_some()),
            ("uniqueKey", definition.unique_key.is_some()),
            ("keep", definition.job.is_some()),
        ];
        if let Some((field, _)) = options.iter().find(|(_, is_given)| *is_given) {
            return Err(invalid(format_args!(
                "message.{field} does not apply to a lane queue"
            )));
        }
        if attributes.len() > ATTRIBUTES_MAX || json(attributes).len() > LANE_ATTRIBUTES_BYTES_MAX {
            return Err(invalid(format_args!(
                "message.attributes can have {ATTRIBUTES_MAX} names, and {LANE_ATTRIBUTES_BYTES_MAX} bytes in a lane queue"
            )));
        }
        let prefix = self.messages.attribute_prefix();
        let is_reserved = |name: &str| {
            name.get(..prefix.len())
                .is_some_and(|start| start.eq_ignore_ascii_case(prefix))
        };
        if attributes.keys().any(|name| name.is_empty() || is_reserved(name)) {
            return Err(invalid(format_args!(
                "a name in message.attributes cannot be empty or begin with {prefix:?}"
            )));
        }
        Ok(())
    }
}

fn json(value: &impl serde::Serialize) -> String {
    serde_json::to_string(value).expect("text is JSON")
}

fn request_error(messages::Error { code, message }: messages::Error) -> RequestError {
    RequestError {
        class: code.class(),
        code: code.as_str(),
        message,
    }
}
