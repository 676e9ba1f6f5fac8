//! Validates timer operations.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use laneway_core::state::{Key, Kind};
use laneway_node::{PushItem, bounded_json};
use laneway_wire::limits::{LANE_DEFAULT, TRANSACTION_BYTES_MAX};
use laneway_wire::state::*;
use serde::de::IgnoredAny;
use serde_json::value::RawValue;

use crate::error::ApiError;
use crate::json;
use crate::names::{check_names, check_transaction_id, quoted};
use crate::queen::headers;
use crate::queen::state::{Api, position_of};

pub(super) const TIMERS: Api = Api {
    code: "timers_bad_request",
    bad_body: "timer_bad_body",
    too_many: "timer_too_many_ops",
};

/// Members that the broker sets. Those that start with one of these are refused too.
const OWN_MEMBERS: [&str; 8] = [
    "_",
    "attempts",
    "claim",
    "delaySeconds",
    "deliverAt",
    "messageId",
    "producerSub",
    "tenant",
];

#[derive(Debug)]
pub(in crate::queen) struct TimerOp {
    pub(super) key: Key,
    pub(super) txn: Option<String>,
    /// The message and its delay in milliseconds. `None` cancels.
    pub(super) schedule: Option<(PushItem, u64)>,
}

pub(in crate::queen::state) fn parse_all(
    given: &[&RawValue],
    producer: Option<&Arc<str>>,
) -> Result<Vec<TimerOp>, ApiError> {
    if given.len() > TIMER_OPERATIONS_MAX {
        return Err(TIMERS.over(TIMER_OPERATIONS_MAX));
    }
    let (mut operations, mut keys, mut bytes) = (Vec::new(), BTreeSet::new(), 0);
    for (at, raw) in given.iter().enumerate() {
        let operation = parse_one(raw.get().as_bytes(), producer)
            .map_err(|error| TIMERS.malformed(error).at("operation", at))?;
        if !keys.insert(operation.key.clone()) {
            let detail = format!("a call may name timer {} once", quoted(operation.key.name()));
            return Err(TIMERS.invalid("timer_duplicate_key_in_call", detail));
        }
        bytes += operation.payload_bytes();
        check_size("the sum of the payloads", bytes, TRANSACTION_BYTES_MAX)?;
        operations.push(operation);
    }
    Ok(operations)
}

impl TimerOp {
    /// `None` if it cancels.
    pub(in crate::queen::state) fn scheduled_queue(&self) -> Option<&str> {
        self.schedule.as_ref().map(|_| self.key.scope())
    }

    pub(in crate::queen::state) fn payload_bytes(&self) -> usize {
        self.schedule
            .as_ref()
            .map_or(0, |(message, _)| message.payload.len())
    }
}

fn parse_one(raw: &[u8], producer: Option<&Arc<str>>) -> Result<TimerOp, ApiError> {
    let given: TimerOperation = json::parse(raw)?;
    let members: BTreeMap<String, Option<IgnoredAny>> = json::parse(raw)?;
    let is_own = |name: &str| OWN_MEMBERS.iter().any(|start| name.starts_with(start));
    if let Some((name, _)) = members
        .iter()
        .find(|(name, value)| value.is_some() && is_own(name))
    {
        return Err(TIMERS.invalid(
            "timer_server_owned_field",
            format!("the broker sets {}; leave it out", quoted(name)),
        ));
    }
    let Some(op) = position_of(given.op.as_deref(), &["cancel", "schedule", "reschedule"]) else {
        return Err(TIMERS.invalid("timer_unknown_op", "op must be schedule, reschedule or cancel"));
    };
    let queue = required("queue", given.queue.as_deref())?;
    let key = key(queue, given.timer_key.as_deref().unwrap_or_default())?;
    if op == 0 {
        return Ok(TimerOp {
            key,
            txn: given.txn,
            schedule: None,
        });
    }
    let lane = required("partition", given.partition.as_deref().or(Some(LANE_DEFAULT)))?;
    let txn = required("txn", given.txn.as_deref())?;
    check_names(queue, Some(lane), None)?;
    check_transaction_id(|| "txn".to_owned(), txn)?;
    let delay_ms = given
        .delay_ms
        .ok_or_else(|| TIMERS.invalid("timer_missing_field", "a schedule needs delayMs"))?;
    let delay = Duration::try_from_secs_f64(delay_ms.max(0.0) / 1000.0).ok();
    let Some(delay) = delay.filter(|delay| *delay <= Duration::from_secs(TIMER_DELAY_SECONDS_MAX)) else {
        return Err(TIMERS.invalid("timer_horizon_exceeded", "delayMs may be 90 days at most"));
    };
    let mut message = PushItem {
        queue: queue.into(),
        lane: lane.into(),
        transaction_id: txn.into(),
        trace_id: None,
        producer: producer.cloned(),
        payload: payload(
            required("payload", given.payload.as_deref())?,
            given.payload_zstd == Some(true),
        )?,
    };
    headers::attach(&mut message, given.headers.as_deref())?;
    let delay_ms = u64::try_from(delay.as_micros().div_ceil(1000)).expect("it is at most 90 days");
    Ok(TimerOp {
        key,
        txn: given.txn,
        schedule: Some((message, delay_ms)),
    })
}

pub(super) fn key(queue: &str, name: &str) -> Result<Key, ApiError> {
    check_names(queue, None, None).map_err(|error| TIMERS.malformed(error))?;
    if !(1..=KV_KEY_BYTES_MAX).contains(&name.len()) || name.contains('\0') {
        return Err(TIMERS.invalid(
            "timer_bad_key",
            format!("timerKey must have 1 to {KV_KEY_BYTES_MAX} bytes, and no NUL"),
        ));
    }
    Ok(Key::new(Kind::Timer, queue, name))
}

fn required<'a>(field: &str, text: Option<&'a str>) -> Result<&'a str, ApiError> {
    let missing = || TIMERS.invalid("timer_missing_field", format!("{field} is missing or empty"));
    text.filter(|text| !text.is_empty()).ok_or_else(missing)
}

/// Pops embed the payload in their JSON, so it must be JSON itself.
fn payload(base64: &str, is_zstd: bool) -> Result<Bytes, ApiError> {
    let bad = |detail: &str| TIMERS.invalid("timer_bad_payload", detail);
    let mut bytes = BASE64_STANDARD
        .decode(base64.replace(['\r', '\n'], ""))
        .map_err(|_| bad("payload is not base64"))?;
    if is_zstd {
        let unpacked = zstd::bulk::decompress(&bytes, TIMER_PAYLOAD_BYTES_MAX);
        bytes = unpacked.map_err(|_| bad("payload is not a zstd frame of at most 1 MiB"))?;
    }
    check_size("the payload", bytes.len(), TIMER_PAYLOAD_BYTES_MAX)?;
    let text = bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&bytes);
    let json = bounded_json::parse_payload(text).map_err(|_| bad("payload must decode to JSON text"))?;
    Ok(Bytes::copy_from_slice(json.get().as_bytes()))
}

fn check_size(what: &str, bytes: usize, max: usize) -> Result<(), ApiError> {
    let too_large =
        || ApiError::too_large_for(what, bytes, max).with_reason(TIMERS.code, "payload_too_large");
    (bytes <= max).then_some(()).ok_or_else(too_large)
}
