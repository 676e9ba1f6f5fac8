//! Turning the messages of a send into commands: each one's slot, lane and stored form.

use std::borrow::Cow;
use std::collections::BTreeMap;

use laneway_core::ids::Slot;
use laneway_core::internal::jobs::{
    Flag, JobItem, JobOperation, OnDuplicate, SCHEDULED_GROUP, dead_letter_group, lane_group,
};
use laneway_core::internal::workflows::JOB_RECORD_BYTES;
use laneway_core::messages::{Idempotency, Operation, SendBatch, SendItem, SendLane};
use laneway_storage::codec::Envelope;
use ring::digest::{SHA256, digest};

use super::header::Header;
use super::idempotency::{hash64, hash128};
use super::jobs::job::{Job, Unique, tenant_hash};
use super::leader::Apply;
use super::payloads::write_block;
use super::{DedupScope, Error, Messages, NewMessage, Queue, WallTime, send_order, validate};
use crate::routing::Route;

/// A valid message and where it goes.
pub(super) struct Routed<'a> {
    /// Its index in the request.
    pub(super) index: usize,
    /// Later messages of the request with the same dedup id.
    pub(super) duplicates: Vec<usize>,
    pub(super) lane: (Slot, Cow<'a, str>),
    pub(super) item: SendItem,
    pub(super) job: JobItem,
    pub(super) keep_seconds: Option<u32>,
    pub(super) envelope: Envelope,
    body: Cow<'a, [u8]>,
}

impl<'a> Routed<'a> {
    pub(super) fn new(
        owner: &Messages,
        queue: &Queue,
        (index, message, job): (usize, &'a NewMessage, &Job),
        idempotency: Option<Idempotency>,
        batch_hash: u64,
    ) -> Result<Self, Error> {
        let group = message.group_id.as_deref();
        let dedup_id = dedup_id(queue, message, job);
        let scope = group
            .filter(|_| queue.settings.dedup_scope == DedupScope::Group)
            .unwrap_or_default();
        let dedup_key = dedup_id
            .as_ref()
            .map(|id| hash128(&("dedup", queue.id, scope, id)));
        let retry_key = idempotency.map(|given| hash128(&(given, index as u64)));
        let key = group.or(message.tenant.as_deref());
        // It does not depend on the queue, so that a redrive to another one keeps it.
        let unique_key = job
            .unique
            .as_ref()
            .map(|unique| hash128(&("unique", key, &unique.key)));
        let is_keyed = !queue.is_fifo() && key.is_some() && (queue.has(Flag::Keys) || unique_key.is_some());
        let by_key = unique_key
            .or(dedup_key)
            .or_else(|| job.once.map(|once| once.source));
        let slot = match (key, by_key) {
            _ if queue.is_fifo() => queue.group_slot(group.unwrap_or_default()),
            (Some(tenant), _) if is_keyed || by_key.is_none() => queue.hashed_slot(tenant_hash(tenant)),
            (_, by_key) => queue.hashed_slot(by_key.map_or(batch_hash, |key| hash64(&key))),
        };
        // A dedup row has no room for an id, so a repeat must be able to derive it.
        let id_seed = unique_key
            .or(dedup_key)
            .or(retry_key)
            .unwrap_or_else(rand::random);
        let due = job.due.filter(|due| {
            let now = owner.now();
            due.resolve(now) > now
        });
        // A message's own time replaces the queue's delay, except that it cannot shorten that of a FIFO queue
        // to nothing.
        let own_delay = job.due.map(|_| 0).or(message.delay_seconds);
        let delay_seconds = own_delay.filter(|_| !queue.is_fifo() || due.is_some());
        let encrypts = job.encrypts || queue.is_encrypted();
        let sealed = owner.keyring.seal_body(&queue.name, &message.body, encrypts)?;
        Ok(Self {
            index,
            duplicates: Vec::new(),
            lane: (slot, group_of(due.is_some(), job, key.unwrap_or_default())),
            item: SendItem {
                delay_seconds,
                dedup_key,
                retry_key,
                known: None,
            },
            job: JobItem {
                seed: id_seed,
                due,
                unique: job.unique.as_ref().map(on_duplicate),
                ttl_ms: job.ttl_ms,
                once: job.once,
            },
            keep_seconds: job.keep_seconds,
            envelope: Envelope {
                id_seed,
                dedup_id,
                ..envelope(message, job, is_keyed, job.keep_seconds.is_some())
            },
            body: sealed.map_or(Cow::Borrowed(&message.body[..]), Cow::Owned),
        })
    }

    /// Whether its partition decides if it is stored.
    pub(super) fn is_conditional(&self) -> bool {
        self.job.unique.is_some() || self.job.once.is_some()
    }

    fn needs_job_item(&self) -> bool {
        self.is_conditional() || self.job.due.is_some() || self.job.ttl_ms.is_some()
    }
}

fn on_duplicate(unique: &Unique) -> OnDuplicate {
    if unique.replaces {
        OnDuplicate::Replace
    } else {
        OnDuplicate::Ignore
    }
}

fn dedup_id(queue: &Queue, message: &NewMessage, job: &Job) -> Option<String> {
    // The runs of a schedule have equal bodies, and are no duplicates.
    let by_content = queue.settings.content_based_dedup && job.once.is_none();
    message
        .dedup_id
        .clone()
        .or_else(|| by_content.then(|| sha256_hex(&message.body)))
}

fn group_of<'a>(is_scheduled: bool, job: &Job, key: &'a str) -> Cow<'a, str> {
    match (&job.dead_letter, job.priority) {
        _ if is_scheduled => SCHEDULED_GROUP.into(),
        (Some(info), _) => dead_letter_group(info.source.queue_id(), key).into(),
        (None, 0) => key.into(),
        (None, priority) => lane_group(priority, key).into(),
    }
}

pub(super) fn envelope(message: &NewMessage, job: &Job, is_keyed: bool, is_job: bool) -> Envelope {
    let header = Header {
        priority: job.priority,
        unique_key: job.unique.as_ref().map(|unique| unique.key.clone()),
        replaces: job.unique.as_ref().is_some_and(|unique| unique.replaces),
        is_keyed,
        is_job,
    };
    let mut attributes = message.stored_attributes();
    attributes.extend(job.reserved.iter().cloned().chain(header.to_attribute()));
    Envelope {
        ttl_ms: message.ttl_ms,
        group_id: message.group_id.clone().or_else(|| message.tenant.clone()),
        sender: message.sender.clone(),
        trace_header: message.trace_header.clone(),
        attributes,
        dead_letter: job.dead_letter.as_deref().cloned(),
        ..Envelope::default()
    }
}

/// The lane and size of each message.
pub(super) fn sizes<'a>(
    parts: &'a BTreeMap<Route, Vec<Routed<'a>>>,
) -> impl Iterator<Item = ((Slot, &'a str), u64)> + Send {
    parts.values().flatten().map(|routed| {
        // The quota on lanes never rejects a dead letter.
        let is_dead_letter = routed.envelope.dead_letter.is_some();
        let record_bytes = routed.keep_seconds.map_or(0, |_| JOB_RECORD_BYTES);
        (
            (routed.lane.0, if is_dead_letter { "" } else { &*routed.lane.1 }),
            validate::message_bytes(&routed.body, &routed.envelope.attributes) as u64 + record_bytes,
        )
    })
}

pub(super) fn command(
    queue: &Queue,
    part: &[Routed<'_>],
    idempotency: Option<Idempotency>,
    label_time: Option<WallTime>,
) -> Apply {
    const FRAME_OVERHEAD_GUESS: usize = 64;
    let mut blob = Vec::with_capacity(
        part.iter()
            .map(|routed| routed.body.len() + FRAME_OVERHEAD_GUESS)
            .sum(),
    );
    let send = batch(queue, part, idempotency, label_time, &mut blob);
    let jobs = || part.iter().map(|routed| routed.job).collect();
    let keeps = part.iter().map(|routed| routed.keep_seconds);
    let operation = if part.iter().any(|routed| routed.keep_seconds.is_some()) {
        Operation::Job(JobOperation::SendKept(send, jobs(), keeps.collect()))
    } else if part.iter().any(Routed::needs_job_item) {
        Operation::Job(JobOperation::Send(send, jobs()))
    } else {
        Operation::Send(send)
    };
    Apply::new(queue, None, operation).with_blob(blob)
}

/// Appends the messages' frames to `blob`, which the batch's blocks refer to.
pub(super) fn batch(
    queue: &Queue,
    part: &[Routed<'_>],
    idempotency: Option<Idempotency>,
    label_time: Option<WallTime>,
    blob: &mut Vec<u8>,
) -> SendBatch {
    let shares_lane =
        |a: &Routed<'_>, b: &Routed<'_>| a.lane == b.lane && !a.is_conditional() && !b.is_conditional();
    let lanes = part.chunk_by(shares_lane).map(|messages| SendLane {
        slot: messages[0].lane.0,
        group: messages[0].lane.1.to_string(),
        items: messages.iter().map(|routed| routed.item).collect(),
        block: write_block(blob, |blob| {
            for routed in messages {
                let label = label_time.map_or_else(String::new, |time| send_order::label(time, routed.index));
                routed.envelope.push_frame_with_id(blob, &label, &routed.body);
            }
        }),
    });
    SendBatch {
        version: queue.version,
        idempotency,
        lanes: lanes.collect(),
    }
}

fn sha256_hex(body: &[u8]) -> String {
    let hash = digest(&SHA256, body);
    let nibbles = hash.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 0xf]);
    nibbles
        .filter_map(|nibble| char::from_digit(nibble.into(), 16))
        .collect()
}
