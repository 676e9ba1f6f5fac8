//! Responses of the listings that carry payloads. A page that is larger than its share of the response budget
//! is streamed in parts.

use std::time::Duration;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use laneway_node::Buffer;
use laneway_node::budget::Charge;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::json;

/// How long a started response waits for budget or for a leader. It can no longer ask the client to retry.
const STALL_MAX: Duration = Duration::from_secs(60);

const RETRY_PAUSE: Duration = Duration::from_millis(100);

pub(super) trait Listing: Send + 'static {
    /// The route's label in the log.
    const VERB: &str;

    /// Reads the next part and writes its JSON. Returns whether it was the last. After a retryable error it
    /// can be called again.
    fn write_part(&mut self, text: &mut Buffer) -> impl Future<Output = Result<bool, ApiError>> + Send;
}

/// An error in the first part gets its status. A later one breaks the connection, so that no client sees a
/// short page.
pub(super) async fn respond(gateway: Gateway, mut listing: impl Listing) -> Result<Response, ApiError> {
    let (first, is_last) = part(&gateway, &mut listing).await?;
    if is_last {
        return Ok(json::encoded_response(StatusCode::OK, first.text.into()));
    }
    let rest = stream::try_unfold(Some((gateway, listing)), |state| async {
        let Some((gateway, mut listing)) = state else {
            return Ok::<_, std::io::Error>(None);
        };
        let (part, is_last) = later_part(&gateway, &mut listing).await?;
        Ok(Some((part, (!is_last).then_some((gateway, listing)))))
    });
    let parts = stream::iter([Ok(first)]).chain(rest);
    let body = Body::from_stream(parts.map(|part| part.map(Bytes::from_owner)));
    Ok(json::encoded_response(StatusCode::OK, Bytes::new()).map(|_| body))
}

/// Text that stays charged to the budget until the socket has taken it.
struct Part {
    text: Buffer,
    _charge: Charge,
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        self.text.as_ref()
    }
}

async fn part(gateway: &Gateway, listing: &mut impl Listing) -> Result<(Part, bool), ApiError> {
    let mut text = Buffer::with_capacity(0);
    let (is_last, mut charge) = gateway.responses.scope(listing.write_part(&mut text)).await;
    charge.resize(text.as_ref().len() as u64);
    Ok((
        Part {
            text,
            _charge: charge,
        },
        is_last?,
    ))
}

async fn later_part<L: Listing>(gateway: &Gateway, listing: &mut L) -> std::io::Result<(Part, bool)> {
    let deadline = Instant::now() + STALL_MAX;
    loop {
        match part(gateway, listing).await {
            Ok(part) => return Ok(part),
            Err(error) if error.detail().retryable && Instant::now() < deadline && !gateway.is_closing() => {
                sleep(RETRY_PAUSE).await;
            }
            Err(error) => {
                let failure = error.failure();
                gateway.failures.note(L::VERB, &failure);
                return Err(std::io::Error::other(failure.message));
            }
        }
    }
}

/// Writes the items of a JSON array over several parts.
pub(super) struct ArrayWriter {
    /// The text up to the opening bracket, until it is written.
    opening: Option<&'static str>,
    count: usize,
}

impl ArrayWriter {
    pub(super) fn new(opening: &'static str) -> Self {
        Self {
            opening: Some(opening),
            count: 0,
        }
    }

    pub(super) fn count(&self) -> usize {
        self.count
    }

    pub(super) fn write<T: Serialize>(
        &mut self,
        text: &mut Buffer,
        items: impl Iterator<Item = Result<T, ApiError>>,
    ) -> Result<(), ApiError> {
        text.extend(self.opening.take().unwrap_or_default().as_bytes());
        for item in items {
            if self.count > 0 {
                text.extend(b",");
            }
            serde_json::to_writer(&mut *text, &item?).expect("plain data is written to memory");
            self.count += 1;
        }
        Ok(())
    }
}

/// Closes the last array and writes the members after it. `rest` is the response with empty arrays, which
/// come first in it.
pub(super) fn write_end(text: &mut Buffer, rest: &impl Serialize) {
    let rest = serde_json::to_string(rest).expect("plain data is written to memory");
    let end = rest.rfind("[]").expect("the response has an empty array");
    text.extend(&rest.as_bytes()[end + 1..]);
}
