//! `GET /admin/v1/journal`: what a replica of this node applied, one JSON object per line.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use bytes::Bytes;
use http_body::Frame;
use laneway_node::{ErrorClass, Journal, JournalError, RequestError};
use serde::Serialize;
use tokio::sync::{Semaphore, mpsc};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::query::Query;

/// Lines gathered before they are sent.
const CHUNK_BYTES: usize = 64 * 1024;

/// Chunks made before the client has taken them.
const CHUNKS_MAX: usize = 4;

/// Each download occupies a thread until its client has read it.
static DOWNLOADS: Semaphore = Semaphore::const_new(4);

/// The first line is the journal's summary, each further one a record.
pub(crate) async fn journal(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    let query = Query::parse(request.uri().query().unwrap_or_default())?;
    let (partition, from) = parse(&query)?;
    let permit = DOWNLOADS.acquire().await;
    let node = gateway.node.clone();
    let read = move || {
        let journal = node.journal(partition)?;
        let summary = journal.summary()?;
        Ok((journal, summary, permit))
    };
    let opened = tokio::task::spawn_blocking(read).await;
    let (journal, summary, permit) = opened
        .map_err(|error| ApiError::internal(error.to_string()))?
        .map_err(refusal)?;
    let (to, chunks) = mpsc::channel(CHUNKS_MAX);
    let mut first = Vec::new();
    put(&mut first, &summary);
    tokio::task::spawn_blocking(move || {
        let _permit = permit;
        send(&journal, from, first, &to);
    });
    let mut response = Response::new(Body::new(JournalBody { chunks }));
    let lines = HeaderValue::from_static("application/x-ndjson");
    response.headers_mut().insert(header::CONTENT_TYPE, lines);
    Ok(response)
}

fn parse(query: &Query) -> Result<(u16, u64), ApiError> {
    let partition = query.integer("partition", 0..=u64::from(u16::MAX))?;
    let Some(partition) = partition.and_then(|partition| u16::try_from(partition).ok()) else {
        return Err(ApiError::bad_request(
            "partition is required: the number of one, from 0, as /admin/v1/status shows it",
        ));
    };
    let from = query.integer("from", 0..=u64::MAX)?;
    Ok((partition, from.unwrap_or(0)))
}

fn refusal(error: JournalError) -> ApiError {
    let (class, code) = match error {
        JournalError::Off => (ErrorClass::Conflict, "conflict"),
        JournalError::NoPartition { .. } => (ErrorClass::NotFound, "not_found"),
        JournalError::Io(_) => (ErrorClass::Internal, "internal"),
    };
    RequestError::new(class, code, error).into()
}

/// Blocking. Ends when the client has all, or is gone.
fn send(journal: &Journal, from: u64, first: Vec<u8>, to: &mpsc::Sender<io::Result<Bytes>>) {
    let mut chunk = first;
    for record in journal.records(from) {
        match record {
            Ok(record) => put(&mut chunk, &record),
            Err(error) => {
                tracing::warn!(%error, "cannot read the debug journal");
                // The client sees a broken answer rather than one that seems whole.
                drop(to.blocking_send(Err(error)));
                return;
            }
        }
        if chunk.len() >= CHUNK_BYTES && to.blocking_send(Ok(std::mem::take(&mut chunk).into())).is_err() {
            return;
        }
    }
    drop(to.blocking_send(Ok(chunk.into())));
}

fn put(chunk: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(&mut *chunk, line).expect("plain data is written to memory");
    chunk.push(b'\n');
}

struct JournalBody {
    chunks: mpsc::Receiver<io::Result<Bytes>>,
}

impl http_body::Body for JournalBody {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let chunk = self.chunks.poll_recv(context);
        chunk.map(|chunk| chunk.map(|chunk| chunk.map(Frame::data)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_checked() {
        let read =
            |query: &str| parse(&Query::parse(query).unwrap()).map_err(|error| error.parts().2.to_owned());
        assert_eq!(read("partition=3"), Ok((3, 0)));
        assert_eq!(read("partition=0&from=18446744073709551615"), Ok((0, u64::MAX)));
        for (bad, part) in [
            ("", "partition is required"),
            ("partition=catalog", "partition must be an integer"),
            ("partition=65536", "partition must be an integer from 0 to 65535"),
            ("partition=0&from=-1", "from must be an integer"),
        ] {
            assert!(read(bad).unwrap_err().contains(part), "{bad}");
        }
    }
}
