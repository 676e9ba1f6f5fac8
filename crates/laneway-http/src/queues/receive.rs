//! Receiving messages, and the hints that tell a worker how to go on.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_core::messages::Flag;
use laneway_core::messages::jobs::Confirms;
use laneway_node::access::Permission;
use laneway_node::messages::{
    Delivered, Extras, JobContext, Queue, QueueRef, ReceiveMode, ReceiveRequest, ReceivedMessage,
    SettleAction, SettleRequest, name_in,
};
use laneway_node::waiting::ReceiveContext;
use laneway_wire::limits::{PREFETCH_ATTEMPTS_MIN, WANT_HINTS_HEADER};
use laneway_wire::queues as wire;

use super::call::Call;
use super::message::{attributes, text};
use super::settle;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::{json, stamp};

/// Approximate size of a received message in JSON, without its body.
const MESSAGE_OVERHEAD_BYTES: usize = 400;

fn settles_nothing(body: &wire::JobReceiveRequest) -> bool {
    body.ack.is_empty() && body.results.is_empty()
}

/// The permissions that this body asks for.
pub(crate) fn permissions_of(body: &[u8]) -> Option<Vec<Permission>> {
    (!settles_nothing(&json::parse(body).ok()?)).then(|| vec![Permission::Settle])
}

pub(crate) async fn receive(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let wants_hints = request.headers().contains_key(WANT_HINTS_HEADER);
    let call = Call::read(gateway, request, &[]).await?;
    let body: wire::JobReceiveRequest = call.body()?;
    let queue = call.queue().await?;
    let request = ReceiveRequest {
        messages_max: body.max_messages.unwrap_or(1),
        wait_seconds: body.wait_time.or_else(|| (body.prefetch > 0).then_some(0)),
        visibility_seconds: body.visibility_timeout,
        context: call.gateway.receive_context().clone(),
        ..ReceiveRequest::default()
    };
    let (key, shutdown) = (call.idempotency_key()?, call.gateway.closing());
    let free_handlers = free_handlers(&request, body.prefetch, key)?;
    let mut response = wire::Deliveries::default();
    let mode = if body.one_per_group {
        check_one_per_group(&call, &queue, key).await?;
        ReceiveMode::OnePerGroup
    } else {
        ReceiveMode::Key(key)
    };
    let mut received = if settles_nothing(&body) {
        let stop = Box::pin(shutdown);
        call.messages().receive_until(&queue, request, mode, stop).await?
    } else {
        call.caller().check(Permission::Settle)?;
        if body.wait_time.is_some_and(|seconds| seconds > 0) {
            return Err(ApiError::bad_request(
                "a receive with ack cannot have a waitTime; nothing was done",
            ));
        }
        let mut acks = Vec::from_iter(body.ack.into_iter().map(|receipt| (receipt, Extras::default())));
        acks.extend(body.results.into_iter().map(settle::acked));
        let echoes = settle::echoes(acks.iter().map(|(receipt, _)| receipt));
        let both = call.messages().ack_and_receive(&queue, acks, request, mode);
        let (outcomes, received) = both.await?;
        response.acks = settle::results(&call, echoes, outcomes);
        received
    };
    let mut row = None;
    if (wants_hints || body.prefetch > 0) && !received.is_empty() {
        row = Box::pin(call.messages().resolve(&queue)).await.ok();
        let hints = row.as_ref().map(|row| hints(&call, row, &received));
        if received.len() > free_handlers && !hints.is_some_and(|hints| hints.may_prefetch_jobs) {
            Box::pin(release(&call, &queue, received.split_off(free_handlers))).await;
        }
        response.hints = hints.filter(|_| wants_hints);
    }
    let job = |context| received_job(context, row.as_deref().filter(|_| wants_hints));
    let prefix = call.messages().attribute_prefix();
    response.messages = received
        .into_iter()
        .map(|it| wire::Delivery::new(received_message(it.received, prefix), it.job.map(job)))
        .collect();
    let bytes = response
        .messages
        .iter()
        .map(|delivery| delivery.message.body.len() + MESSAGE_OVERHEAD_BYTES)
        .sum();
    Ok(json::response_of_size(StatusCode::OK, &response, bytes))
}

async fn check_one_per_group(call: &Call, queue: &QueueRef, key: Option<&str>) -> Result<(), ApiError> {
    let problem = if key.is_some() {
        "onePerGroup cannot have an Idempotency-Key; nothing was done"
    } else if !call.messages().resolve(queue).await?.is_fifo() {
        "onePerGroup needs a FIFO queue; nothing was done"
    } else {
        return Ok(());
    };
    Err(ApiError::bad_request(problem))
}

fn free_handlers(request: &ReceiveRequest, prefetch: u32, key: Option<&str>) -> Result<usize, ApiError> {
    let problem = if prefetch > request.messages_max {
        "prefetch cannot exceed maxMessages; nothing was done"
    } else if prefetch > 0 && (key.is_some() || request.wait_seconds != Some(0)) {
        "prefetch cannot have a waitTime or an Idempotency-Key; nothing was done"
    } else {
        return Ok((request.messages_max - prefetch) as usize);
    };
    Err(ApiError::bad_request(problem))
}

/// The response waits for this, so that the worker's next receive finds the messages in their order. If it
/// fails, their visibility timeout returns them.
async fn release(call: &Call, queue: &QueueRef, surplus: Vec<Delivered>) {
    let receipts = surplus
        .into_iter()
        .map(|it| (it.received.receipt.to_string(), SettleAction::Release));
    let request = SettleRequest {
        receipts: receipts.collect(),
        lenient: true,
        extras: Vec::new(),
    };
    drop(call.messages().settle(queue, request, None).await);
}

fn hints(call: &Call, queue: &Queue, received: &[Delivered]) -> wire::WorkerHints {
    let confirms = &ReceiveContext::of(call.gateway.receive_context()).confirms;
    let mut hints = wire::WorkerHints::default();
    hints.unordered_groups = !queue.is_fifo();
    let has_controls = queue.has(Flag::FairGroups) || queue.needs_grants() || queue.limits_groups();
    // A prefetched delivery that is lost with its worker would use up an attempt.
    let mut jobs = received.iter().filter_map(|it| it.job.as_ref());
    hints.may_prefetch = !has_controls
        && queue.settings.dead_letter_policy().is_none()
        && jobs.all(|job| job.retry.attempts_max.is_none());
    hints.may_prefetch_jobs =
        !has_controls && !queue.is_fifo() && received.iter().all(|it| may_wait(it, queue, confirms));
    hints.one_per_group = queue.is_fifo();
    hints.needs_backoff = queue.settings.retry.is_none();
    // The previous release's libraries use these features only when they are told to.
    hints.acks_take_results = true;
    hints.keeps_logs = true;
    hints.takes_reasons = true;
    hints.can_watch = true;
    hints.keeps_output = true;
    hints.takes_costs = call.messages().takes_costs();
    hints
}

/// Only a first delivery may wait for a handler, so crashes cost a job that never started one attempt.
/// A unique job may not, because a send can no longer replace it once it is received.
fn may_wait(delivered: &Delivered, queue: &Queue, confirms: &Confirms) -> bool {
    let message = &delivered.received.message;
    let (Some(job), Some(name)) = (&delivered.job, name_in(&message.attributes)) else {
        return false;
    };
    let by_queue = queue
        .settings
        .dead_letter_policy()
        .map(|policy| policy.receives_max);
    message.receive_count == 1
        && !job.is_unique
        && job
            .retry
            .attempts_max
            .or(by_queue)
            .is_none_or(|limit| limit >= PREFETCH_ATTEMPTS_MIN)
        && !confirms.includes(&queue.settings, name, job.retry, PREFETCH_ATTEMPTS_MIN - 1)
}

fn received_message(received: ReceivedMessage, prefix: &str) -> wire::ReceivedMessage {
    let message = received.message;
    wire::ReceivedMessage {
        message_id: message.id.to_string(),
        body: text(&message.body),
        attributes: attributes(&message, prefix),
        sent_at: stamp::millis(message.sent),
        receive_count: message.receive_count,
        group_id: message.group_id,
        seq: message.seq,
        first_received_at: stamp::millis(received.first_received),
        receipt: received.receipt.to_string(),
        visible_at: stamp::millis(received.visible_at),
    }
}

fn received_job(context: JobContext, queue: Option<&Queue>) -> wire::ReceivedJob {
    let mut job = wire::ReceivedJob::default();
    job.keeps_retrying = queue.is_some_and(|queue| context.retry.limit(&queue.settings).is_none());
    (job.id, job.step) = (context.reference().to_string(), context.step);
    (job.max_attempts, job.has_backoff) = (context.retry.attempts_max, context.retry.backoff.is_some());
    job.confirm_start = context.confirm_start;
    job.unstarted = (context.unstarted > 0).then_some(context.unstarted);
    job.sleeps = (context.sleeps > 0).then_some(context.sleeps);
    job.expiries = (context.expiries > 0).then_some(context.expiries);
    job.unique = context.is_unique;
    [job.outputs, job.memos] = context.lengths.map(|length| (length > 0).then_some(length));
    job.woken = context.signal.is_some();
    job.signal = context.signal.as_deref().and_then(json::raw);
    job.workflow = context.workflow.map(|id| id.to_string());
    job.progress = context.progress.as_deref().and_then(json::raw);
    job
}
