//! Conversions between the workload's types and the HTTP contract. `None` means that a response breaks the
//! contract.

use bytes::Bytes;
use laneway_sim::oracle::history::{
    AckStatus, AckedItem, DeadLetterSeen, Delivery, PushedItem, offset_of_message_id,
};
use laneway_sim::workload::{AckTarget, Attempt, Claim, ClaimedMessage, Failure, Transfer, is_definite_code};
use serde_json::json;

use crate::api::{self, QUEUE_MODE_GROUP, path_segment};
use crate::payload::{is_poison, payload_hash};

/// What the machine says of an item. Any other text says that its target was refused, or may have been
/// carried out.
const VERDICTS: [&str; 5] = [
    "invalid or expired lease",
    "transaction is unresolvable, already committed, or acknowledgment is stale",
    "partition not found",
    "partitionId is not a partition id",
    "dlq rejected",
];

/// Queue mode is the absence of a group name.
pub(super) fn group_parameter(group: &str) -> Option<&str> {
    (group != QUEUE_MODE_GROUP).then_some(group)
}

pub(super) fn message_path(row: &DeadLetterSeen) -> String {
    format!(
        "/api/v1/messages/{}/{}",
        path_segment(&row.lane_id),
        path_segment(&row.transaction_id)
    )
}

/// All items of a lane must be stored, or all must fail.
pub(super) fn pushed_lane(items: Vec<api::PushedItem>) -> Option<Attempt<Vec<PushedItem>>> {
    if items.iter().all(|item| item.status == "error") {
        let code = items.first()?.code.as_deref().unwrap_or_default();
        let why = format!("items in error: {code}");
        return Some(Err(match is_definite_code(code) {
            true => Failure::Refused(why),
            false => Failure::Unknown(why),
        }));
    }
    let pushed = items.into_iter().map(|item| {
        let duplicate = item.status == "duplicate";
        (duplicate || item.status == "queued").then_some(PushedItem {
            offset: item.offset?,
            message_id: item.message_id,
            transaction_id: item.transaction_id,
            duplicate,
        })
    });
    pushed.collect::<Option<_>>().map(Ok)
}

pub(super) fn claim(answer: api::PopAnswer) -> Claim {
    let messages = answer.messages.into_iter().map(|message| ClaimedMessage {
        created_at_ms: message.created_at_ms,
        poison: is_poison(message.data.get()),
        delivery: Delivery {
            payload_hash: payload_hash(message.data.get()),
            lane: message.partition,
            lane_id: message.partition_id,
            offset: message.offset,
            message_id: message.id,
            transaction_id: message.transaction_id,
            attempt: message.delivery_attempt,
        },
    });
    Claim::new(answer.lease_id, messages)
}

pub(super) fn acked_item((index, item): (usize, api::AckedItem)) -> Option<Attempt<AckedItem>> {
    if item.index != index || item.success != item.error.is_none() {
        return None;
    }
    Some(match item.error {
        Some(why) if !VERDICTS.contains(&why.as_str()) => Err(Failure::Unknown(why)),
        error => Ok(AckedItem {
            success: item.success,
            error,
            lease_released: item.lease_released,
            dead_lettered: item.dlq,
            noop: item.noop,
        }),
    })
}

pub(super) fn dead_letter_seen(row: &api::DeadLetterRow) -> DeadLetterSeen {
    DeadLetterSeen {
        id: row.id.clone(),
        queue: row.queue.clone(),
        lane: row.partition.clone(),
        lane_id: row.partition_id.clone(),
        group: row.consumer_group.clone(),
        offset: row.offset,
        transaction_id: row.transaction_id.clone(),
        payload_hash: payload_hash(row.data.get()),
        reason: row.error_message.clone(),
        retries_used: row.retry_count,
    }
}

/// Path and body; `single` takes the route for one item.
pub(super) fn ack_request(
    group: Option<&str>,
    targets: &[AckTarget],
    single: bool,
) -> (&'static str, Vec<u8>) {
    let mut acknowledgments = Vec::new();
    for target in targets {
        acknowledgments.extend(target.items.iter().map(|item| api::AckItem {
            transaction_id: &item.transaction_id,
            partition_id: &target.lane_id,
            status: status_word(item.status),
            lease_id: target.lease_id.as_deref(),
            error: item.error.as_deref(),
        }));
    }
    let encoded = match (single, acknowledgments.pop()) {
        (true, Some(item)) => (
            "/api/v1/ack",
            serde_json::to_vec(&api::AckOne {
                item,
                consumer_group: group,
            }),
        ),
        (_, last) => {
            acknowledgments.extend(last);
            let batch = api::AckBatch {
                acknowledgments,
                consumer_group: group,
            };
            ("/api/v1/ack/batch", serde_json::to_vec(&batch))
        }
    };
    (encoded.0, encoded.1.expect("strings and options always encode"))
}

fn status_word(status: AckStatus) -> &'static str {
    match status {
        AckStatus::Completed => "completed",
        AckStatus::Retry => "retry",
        AckStatus::Failed => "failed",
        AckStatus::Dlq => "dlq",
    }
}

pub(super) fn transaction_body(transfer: &Transfer) -> Bytes {
    let mut operations = Vec::new();
    for target in &transfer.acks {
        operations.extend(target.items.iter().map(|item| {
                json!({"type": "ack", "transactionId": item.transaction_id, "partitionId": target.lane_id,
                    "leaseId": target.lease_id, "consumerGroup": group_parameter(transfer.group), "status": "completed"})
            }));
    }
    let items = transfer.lanes.iter().flat_map(|lane| {
            lane.drafts.iter().map(|draft| {
                let payload: serde_json::Value =
                    serde_json::from_str(&draft.payload).expect("it was made as JSON");
                json!({"queue": transfer.to, "partition": lane.lane, "transactionId": draft.transaction_id, "payload": payload})
            })
        });
    operations.push(json!({"type": "push", "items": items.collect::<Vec<_>>()}));
    json!({ "operations": operations }).to_string().into()
}

/// The messages that a transaction pushed, if it committed.
pub(super) fn committed(
    answer: api::TransactionAnswer,
    transfer: &Transfer,
) -> Option<Attempt<Vec<PushedItem>>> {
    if !answer.success {
        let why = answer.error.unwrap_or_default();
        return Some(Err(Failure::Refused(format!("rolled back: {why}"))));
    }
    let acked = transfer.acks.iter().map(|target| target.items.len()).sum();
    let wanted: usize = transfer.lanes.iter().map(|lane| lane.drafts.len()).sum();
    let mut pushed = Vec::new();
    for result in answer.results.into_iter().skip(acked) {
        let message_id = result.message_id?;
        pushed.push(PushedItem {
            offset: offset_of_message_id(&message_id)?,
            message_id,
            transaction_id: result.transaction_id,
            duplicate: result.duplicate,
        });
    }
    (pushed.len() == wanted).then_some(Ok(pushed))
}
