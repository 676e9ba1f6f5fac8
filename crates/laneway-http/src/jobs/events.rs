//! A job's events as server-sent events.
//!
//! A follower has one chunk in memory at a time, and reads the next page once its socket has taken that.
//! It is charged to the share of waiting readers, so a slow one takes nothing from the memory for responses.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{FutureExt, StreamExt, stream};
use laneway_node::jobs::{EventId, Follower, JobEvent};
use laneway_node::messages::JobStatus;
use laneway_wire::workflows::{self as wire, JobEventKind};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::job::{NOT_FOUND, read};
use super::{params, view};
use crate::access::reads::record_job_read;
use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::gateway::reader::Reader;
use crate::names::{only_value, quoted};
use crate::queues::call::Call;
use crate::{json, stamp, waits};

/// The charge for a busy connection covers a follower's state, and this much of its job's record and chunk.
const USUAL_BYTES: u64 = 2 << 10;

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
    let reader = Arc::new(Reader::admit(&call.gateway)?);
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
    let writing = Box::pin(write(call.gateway.clone(), status, after, chunks, reader));
    let body = stream::select(
        stream::poll_fn(move |context| written.poll_recv(context)),
        writing.into_stream().filter_map(|_| std::future::ready(None)),
    );
    let headers = [
        (header::CONTENT_TYPE, "text/event-stream"),
        (header::CACHE_CONTROL, "no-cache, no-transform"),
        // Followers leave in thousands, and their idle connections would fill the share of sockets.
        (header::CONNECTION, "close"),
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
    reader: Arc<Reader>,
) -> Option<()> {
    let following = async {
        let mut follower = gateway.node.jobs().follow(status, after).await.ok()??;
        let (mut text, mut last_write) = (COMMENT.to_vec(), Instant::now());
        loop {
            if !text.is_empty() {
                hold(&gateway, &reader, follower.bytes() + text.len() as u64)?;
                send(&chunks, text, &reader).await?;
                last_write = Instant::now();
            }
            if follower.has_ended() {
                return Some(());
            }
            hold(&gateway, &reader, follower.bytes())?;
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

/// Charges the record and the chunk. `None` if the follower must leave.
fn hold(gateway: &Gateway, reader: &Reader, bytes: u64) -> Option<()> {
    let held = reader.hold(bytes.saturating_sub(USUAL_BYTES));
    held.map_err(|error| gateway.failures.note("events", &error.failure()))
        .ok()
}

/// Waits until the socket has taken the text.
async fn send(chunks: &mpsc::Sender<Bytes>, text: Vec<u8>, reader: &Arc<Reader>) -> Option<()> {
    let (_taken, dropped) = oneshot::channel();
    let chunk = Chunk {
        text,
        _reader: Arc::clone(reader),
        _taken,
    };
    chunks.send(Bytes::from_owner(chunk)).await.ok()?;
    // It never has a value.
    let _ = dropped.await;
    Some(())
}

struct Chunk {
    text: Vec<u8>,
    /// The socket may hold the chunk after the stream has ended.
    _reader: Arc<Reader>,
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
        JobEvent::Resume(run) => {
            (shown.attempt, shown.at) = (Some(run.attempt), Some(stamp::millis(run.started)));
            JobEventKind::Resume
        }
        JobEvent::Wait(due, open) => {
            shown.at = Some(stamp::millis(due));
            shown.waits = open.iter().map(waits::open_wait).collect();
            JobEventKind::Wait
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
