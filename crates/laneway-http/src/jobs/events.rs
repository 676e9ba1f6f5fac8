//! A job's events as server-sent events.
//!
//! A follower has one chunk in memory at a time, and reads the next page once its socket has taken that.
//! It is charged like a connection, so a slow one takes nothing from the memory for responses.

use std::convert::Infallible;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use laneway_node::budget::ConnectionCharge;
use laneway_node::jobs::{EventId, Follower, JobEvent};
use laneway_node::messages::JobStatus;
use laneway_wire::workflows::{self as wire, JobEventKind};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::job::{NOT_FOUND, read};
use super::{params, view};
use crate::access::reads::record_job_read;
use crate::error::ApiError;
use crate::gateway::{Gateway, OverMemory};
use crate::names::{only_value, quoted};
use crate::queues::call::Call;
use crate::{json, stamp};

/// A follower's state and a usual chunk.
const FOLLOWER_BYTES: u64 = 48 << 10;

/// What of that the job's record and the chunk may take.
const USUAL_BYTES: u64 = 32 << 10;

/// A read may wait for two more seconds.
const SILENCE_MAX: Duration = Duration::from_secs(3);

const COMMENT: &[u8] = b":\n\n";

pub(crate) async fn follow(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let header = only_value(request.headers(), "last-event-id")?;
    let header = header.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
    let call = Call::read(gateway, request, &["after"]).await?;
    let after = header.as_deref().filter(|text| !text.is_empty());
    let after = after.or_else(|| call.query.text("after")).map(|text| {
        let malformed = |_| ApiError::bad_request(format!("{} is not the id of an event", quoted(text)));
        text.parse().map_err(malformed)
    });
    let after = after.transpose()?.unwrap_or_default();
    let charge = ConnectionCharge::new(call.gateway.node.memory(), FOLLOWER_BYTES);
    if !charge.fits() {
        return Err(OverMemory::refusal());
    }
    let status = read(&call, params::id(&call, NOT_FOUND)?, 0).await?;
    if call.jobs().follow(status.clone(), after).await?.is_none() {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    record_job_read(
        &call.gateway,
        &status.job.record.queue_name,
        status.job.reference(),
    );

    let (chunks, mut written) = mpsc::channel(1);
    let writing = Box::pin(write(call.gateway.clone(), status, after, chunks, charge));
    let body = stream::select(
        stream::poll_fn(move |context| written.poll_recv(context)),
        writing.into_stream().filter_map(|_| std::future::ready(None)),
    );
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-cache, no-transform"),
        (HeaderName::from_static("x-accel-buffering"), "no"),
    ];
    Ok((headers, Body::from_stream(body.map(Ok::<_, Infallible>))).into_response())
}

/// Any failure ends the stream. Its reader then connects again, and gets the error or the rest.
async fn write(
    gateway: Gateway,
    status: JobStatus,
    after: EventId,
    chunks: mpsc::Sender<Bytes>,
    _charge: ConnectionCharge,
) -> Option<()> {
    let following = async {
        let mut follower = gateway.node.jobs().follow(status, after).await.ok()??;
        let (mut text, mut last_write) = (COMMENT.to_vec(), Instant::now());
        loop {
            if !text.is_empty() {
                send(&gateway, &chunks, text, follower.bytes()).await?;
                last_write = Instant::now();
            }
            if follower.has_ended() {
                return Some(());
            }
            text = gateway
                .responses
                .scope(next_text(&gateway, &mut follower))
                .await
                .0?;
            if text.is_empty() && last_write.elapsed() >= SILENCE_MAX {
                text = COMMENT.to_vec();
            }
        }
    };
    tokio::select! {
        biased;
        () = gateway.closing() => None,
        ended = following => ended,
    }
}

async fn next_text(gateway: &Gateway, follower: &mut Follower<'_>) -> Option<Vec<u8>> {
    let note = |error| gateway.failures.note("events", &ApiError::from(error).failure());
    let mut text = Vec::new();
    for (id, event) in follower.next_events().await.map_err(note).ok()? {
        let event = shown(id, event);
        text.extend([b"id: ", event.id.as_bytes(), b"\ndata: "].concat());
        let start = text.len();
        serde_json::to_writer(&mut text, &event).expect("an event is plain data");
        // A value is stored as it was sent. In JSON, a line can end only where a space may stand.
        let breaks = text[start..]
            .iter_mut()
            .filter(|byte| matches!(byte, b'\n' | b'\r'));
        breaks.for_each(|byte| *byte = b' ');
        text.extend(b"\n\n");
    }
    text.shrink_to_fit();
    Some(text)
}

/// Waits until the socket has taken the text. `None` if there is no memory to wait with it.
async fn send(gateway: &Gateway, chunks: &mpsc::Sender<Bytes>, text: Vec<u8>, held: u64) -> Option<()> {
    let beyond = (text.len() as u64 + held).saturating_sub(USUAL_BYTES);
    let charge = (beyond > 0).then(|| ConnectionCharge::new(gateway.node.memory(), beyond));
    if charge.as_ref().is_some_and(|charge| !charge.fits()) {
        gateway.failures.note("events", &OverMemory::refusal().failure());
        return None;
    }
    let (_taken, dropped) = oneshot::channel();
    let chunk = Chunk {
        text,
        _charge: charge,
        _taken,
    };
    chunks.send(Bytes::from_owner(chunk)).await.ok()?;
    // It never has a value.
    let _ = dropped.await;
    Some(())
}

struct Chunk {
    text: Vec<u8>,
    _charge: Option<ConnectionCharge>,
    _taken: oneshot::Sender<()>,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.text
    }
}

fn shown(id: EventId, event: JobEvent) -> wire::JobEvent {
    let mut shown = wire::JobEvent::default();
    shown.id = id.to_string();
    shown.kind = match event {
        JobEvent::Start(run) => {
            (shown.attempt, shown.at) = (Some(run.attempt), Some(stamp::millis(run.started)));
            JobEventKind::Start
        }
        JobEvent::Output { value, is_repeated } => {
            (shown.value, shown.repeated) = (json::raw(&value), is_repeated);
            JobEventKind::Output
        }
        JobEvent::Progress(value) => {
            shown.value = json::raw(&value);
            JobEventKind::Progress
        }
        JobEvent::Log { at, attempt, text } => {
            (shown.attempt, shown.at, shown.text) = (Some(attempt), Some(stamp::millis(at)), Some(text));
            JobEventKind::Log
        }
        JobEvent::End(status) => {
            let job = view::job(*status);
            (shown.state, shown.result) = (Some(job.state), job.result);
            (shown.error, shown.reason) = (job.error, job.reason);
            JobEventKind::End
        }
    };
    shown
}
