//! Turning the messages of a send into commands: each one's slot, lane and stored form.

use std::borrow::Cow;
use std::collections::BTreeMap;

use laneway_core::ids::{MessageId, QueueId, Slot};
use laneway_core::messages::controls::{
    ControlItem, ControlOp, Due, OnDuplicate, SCHEDULED_GROUP, dead_letter_group, lane_group,
};
use laneway_core::messages::jobs::{JOB_RECORD_BYTES, JobId, Keep, SenderId};
use laneway_core::messages::{Idempotency, Operation, SendBatch, SendItem, SendLane, Sent, uuid_v7};
use laneway_raft::FeatureLevel;
use laneway_storage::codec::Envelope;
use ring::digest::{SHA256, digest};

use super::controls::deliver_at;
use super::header::Header;
use super::idempotency::hash128;
use super::leader::Apply;
use super::outgoing::{Controls, Outgoing};
use super::payloads::write_block;
use super::placement::{Keys, Placement, place};
use super::records::request::Described;
use super::{DedupScope, Error, Messages, NewMessage, Queue, SentMessage, WallTime, send_order, validate};
use crate::routing::Route;

/// A lane of a message queue.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Lane<'a> {
    pub(super) slot: Slot,
    /// See [`lane_group_of`].
    group: Cow<'a, str>,
}

/// A valid message and where it goes.
pub(super) struct Routed<'a> {
    /// Its index in the request.
    pub(super) index: usize,
    /// Later messages of the request with the same dedup id.
    pub(super) duplicates: Vec<usize>,
    pub(super) lane: Lane<'a>,
    pub(super) item: SendItem,
    pub(super) controls: ControlItem,
    /// Set for a job: how many seconds its record lasts after its end, and the record's details.
    job: Option<(u32, Box<Described>)>,
    chosen_id: Option<u128>,
    first_sent: Option<WallTime>,
    /// What is stored with the body.
    pub(super) envelope: Envelope,
    body: Cow<'a, [u8]>,
}

impl<'a> Routed<'a> {
    pub(super) fn new(
        messages: &Messages,
        queue: &Queue,
        (index, outgoing): (usize, &'a Outgoing),
        idempotency: Option<Idempotency>,
        batch_hash: u64,
    ) -> Result<Self, Error> {
        let (message, controls) = (&outgoing.message, &outgoing.controls);
        let dedup_id = dedup_id(queue, outgoing);
        let owner = owner(messages, outgoing, dedup_id.is_some());
        let retry_key = idempotency.map(|given| hash128(&(given, index as u64)));
        let keys = placement_keys(queue, outgoing, dedup_id.as_deref(), retry_key, batch_hash);
        let Placement {
            slot,
            id_seed,
            is_keyed,
        } = place(queue, &keys);
        let id_seed = id_seed.unwrap_or_else(rand::random);
        let due = future_due(messages, controls);
        let group = keys.group.or(keys.tenant).unwrap_or_default();
        let encrypts = controls.encrypts || queue.is_encrypted();
        let sealed = messages.keyring.seal_body(&queue.name, &message.body, encrypts)?;
        let is_job = outgoing.keep_seconds.is_some();
        let mut envelope = envelope(message, controls, is_keyed, is_job, owner);
        if let Some(time) = due.and_then(|due| deliver_at::to_store(&messages.replicas, due)) {
            Header::set_deliver_at(&mut envelope.attributes, Some(time));
        }
        Ok(Self {
            index,
            duplicates: Vec::new(),
            lane: Lane {
                slot,
                group: lane_group_of(due.is_some(), controls, group),
            },
            item: SendItem {
                delay_seconds: delay_override(queue, outgoing, due.is_some()),
                dedup_key: keys.dedup,
                retry_key: keys.retry,
                known: None,
            },
            controls: ControlItem {
                seed: id_seed,
                due,
                unique: on_duplicate(controls),
                ttl_ms: controls.ttl_ms,
                once: controls.once,
            },
            job: match outgoing.keep_seconds {
                Some(seconds) => Some((
                    seconds,
                    Box::new(messages.describe(queue, outgoing)?.owned_by(owner)),
                )),
                None => None,
            },
            chosen_id: outgoing.chosen_id(),
            first_sent: outgoing.first_sent,
            envelope: Envelope {
                id_seed,
                dedup_id,
                ..envelope
            },
            body: sealed.map_or(Cow::Borrowed(&message.body[..]), Cow::Owned),
        })
    }

    pub(super) fn id_source(&self, queue: &Queue) -> IdSource {
        IdSource {
            id_seed: self.envelope.id_seed,
            job: self.job.as_ref().map(|_| (self.lane.slot, queue.queue_id())),
            chosen_id: self.chosen_id,
        }
    }

    /// Says which job record to create, if any, and appends the job's arguments to `blob`.
    pub(super) fn keep(&self, blob: &mut Vec<u8>) -> Keep {
        if let Some(sent) = self.first_sent {
            return Keep::Repeated(sent);
        }
        match &self.job {
            Some((seconds, job)) => Keep::Detailed(*seconds, Box::new(job.write(blob))),
            None => Keep::No,
        }
    }

    /// Whether its partition may skip it, because of a unique key, a source's sequence number or a job id.
    pub(super) fn is_conditional(&self) -> bool {
        self.controls.unique.is_some() || self.controls.once.is_some() || self.chosen_id.is_some()
    }

    fn needs_control_item(&self) -> bool {
        self.is_conditional() || self.controls.due.is_some() || self.controls.ttl_ms.is_some()
    }
}

/// What the ids of a message and its job derive from, beside the time of the send.
#[derive(Clone, Copy)]
pub(super) struct IdSource {
    id_seed: u128,
    /// A job's slot and queue, which its id derives from.
    job: Option<(Slot, QueueId)>,
    /// If the sender chose the job's id, `id_seed` is its hash, and the job is stored under that.
    chosen_id: Option<u128>,
}

impl IdSource {
    /// `is_repeat`: an earlier message of the request has its dedup id.
    pub(super) fn accepted(self, sent: Sent, is_repeat: bool) -> SentMessage {
        let id = MessageId(uuid_v7(sent.wall, self.id_seed));
        let (seq, duplicate) = (sent.offset.0, sent.duplicate || is_repeat);
        SentMessage {
            id,
            seq,
            duplicate,
            job: self.job.map(|(slot, queue)| match self.chosen_id {
                Some(_) => JobId(self.id_seed).in_slot(slot),
                None => JobId::of(slot, queue, id),
            }),
            chosen_id: self.chosen_id,
        }
    }
}

/// The hashes are stored, and a retry may span an upgrade, so their inputs never change.
fn placement_keys<'a>(
    queue: &Queue,
    outgoing: &'a Outgoing,
    dedup_id: Option<&str>,
    retry: Option<u128>,
    batch_hash: u64,
) -> Keys<'a> {
    let group = outgoing.message.group_id.as_deref();
    let tenant = outgoing.message.tenant.as_deref();
    let scope = group
        .filter(|_| queue.settings.dedup_scope == DedupScope::Group)
        .unwrap_or_default();
    let unique = outgoing.controls.unique.as_ref();
    Keys {
        group,
        tenant,
        chosen: outgoing
            .chosen_id()
            .map(|chosen| JobId::of_chosen(&queue.project, chosen)),
        unique: unique.map(|unique| super::placement::unique_hash(group.or(tenant), &unique.key)),
        dedup: dedup_id.map(|id| hash128(&("dedup", queue.id, scope, id))),
        source: outgoing.controls.once.map(|once| once.source),
        retry,
        batch_hash,
    }
}

/// A job has an owner if another sender could learn its id by repeating a key.
fn owner(messages: &Messages, outgoing: &Outgoing, has_dedup_id: bool) -> Option<SenderId> {
    let has_owner = outgoing.keep_seconds.is_some()
        && (has_dedup_id || outgoing.controls.unique.is_some())
        && messages.router.feature_level() >= FeatureLevel::RELEASE_0_10;
    has_owner.then_some(outgoing.sender)
}

/// The message's due time, unless that has passed. A message with one is *scheduled*.
fn future_due(messages: &Messages, controls: &Controls) -> Option<Due> {
    let due = messages.in_cluster_time(controls.due?);
    let now = messages.now();
    (due.resolve(now) > now).then_some(due)
}

/// The delay in seconds that replaces the queue's own. In a FIFO queue, only a scheduled message has one.
fn delay_override(queue: &Queue, outgoing: &Outgoing, is_scheduled: bool) -> Option<u32> {
    if queue.is_fifo() && !is_scheduled {
        None
    } else if outgoing.controls.due.is_some() {
        Some(0)
    } else {
        outgoing.message.delay_seconds
    }
}

fn on_duplicate(controls: &Controls) -> Option<OnDuplicate> {
    Some(match controls.wait_seconds_max {
        _ if !controls.unique.as_ref()?.replaces => OnDuplicate::Ignore,
        Some(seconds) => OnDuplicate::ReplaceWithin(seconds),
        None => OnDuplicate::Replace,
    })
}

/// The sender's dedup id, or the body's hash if the queue deduplicates by content.
fn dedup_id(
    queue: &Queue,
    Outgoing {
        message,
        controls,
        job,
        ..
    }: &Outgoing,
) -> Option<String> {
    // The runs of a schedule have equal bodies, and are no duplicates. Nor are jobs with different ids.
    let by_content = queue.settings.content_based_dedup && controls.once.is_none() && job.chosen_id.is_none();
    message
        .dedup_id
        .clone()
        .or_else(|| by_content.then(|| hex::encode(digest(&SHA256, &message.body))))
}

/// The lane's group. It is `key`, the FIFO group or tenant, unless the message needs a separate lane.
fn lane_group_of<'a>(is_scheduled: bool, controls: &Controls, key: &'a str) -> Cow<'a, str> {
    match (&controls.dead_letter, controls.priority) {
        _ if is_scheduled => SCHEDULED_GROUP.into(),
        (Some(info), _) => dead_letter_group(info.source.queue_id(), key).into(),
        (None, 0) => key.into(),
        (None, priority) => lane_group(priority, key).into(),
    }
}

pub(crate) fn envelope(
    message: &NewMessage,
    controls: &Controls,
    is_keyed: bool,
    is_job: bool,
    owner: Option<SenderId>,
) -> Envelope {
    let header = Header {
        priority: controls.priority,
        unique_key: controls.unique.as_ref().map(|unique| unique.key.clone()),
        replaces: controls.unique.as_ref().is_some_and(|unique| unique.replaces),
        is_keyed,
        is_job,
        dead_job: None,
        owner,
        deliver_at: None,
    };
    let mut attributes = message.stored_attributes();
    attributes.extend(controls.reserved.iter().cloned().chain(header.to_attribute()));
    Envelope {
        ttl_ms: message.ttl_ms,
        group_id: message.group_id.clone().or_else(|| message.tenant.clone()),
        sender: message.sender.clone(),
        trace_header: message.trace_header.clone(),
        attributes,
        dead_letter: controls.dead_letter.as_deref().cloned(),
        ..Envelope::default()
    }
}

/// The lane and size of each message, for the quotas.
pub(super) fn sizes<'a>(
    parts: &'a BTreeMap<Route, Vec<Routed<'a>>>,
) -> impl Iterator<Item = ((Slot, &'a str), u64)> + Send {
    parts.values().flatten().map(|routed| {
        // The quota on lanes never rejects a dead letter.
        let is_dead_letter = routed.envelope.dead_letter.is_some();
        let job = routed.job.as_ref();
        let record_bytes = job.map_or(0, |(_, job)| JOB_RECORD_BYTES + job.arguments.len() as u64);
        (
            (
                routed.lane.slot,
                if is_dead_letter { "" } else { &*routed.lane.group },
            ),
            validate::message_bytes(&routed.body, &routed.envelope.attributes) as u64 + record_bytes,
        )
    })
}

/// The command for one partition's messages. It is the smallest variant that can express them.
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
    let controls = || part.iter().map(|routed| routed.controls).collect();
    let operation = if part.iter().any(|routed| routed.job.is_some()) {
        let keeps = part.iter().map(|routed| routed.keep(&mut blob)).collect();
        Operation::Control(ControlOp::SendKept(send, controls(), keeps))
    } else if part.iter().any(Routed::needs_control_item) {
        Operation::Control(ControlOp::Send(send, controls()))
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
        slot: messages[0].lane.slot,
        group: messages[0].lane.group.to_string(),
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
