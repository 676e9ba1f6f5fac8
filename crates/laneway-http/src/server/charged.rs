//! Keeps a response charged to the budget until its last byte is written to the socket.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use laneway_node::budget::Charge;

use crate::error::ApiError;

/// Smaller responses fit into the socket's buffer at once.
const CHARGED_BYTES_MIN: u64 = 16 * 1024;

/// Refuses a large response that was built without a reservation, if the memory is full. That bounds reads
/// from the catalog, whose size is unknown beforehand, and still serves the small ones.
pub(super) fn check_room(response: &Response, charge: &Charge) -> Result<(), ApiError> {
    if response.status().is_success() && response.body().size_hint().lower() >= CHARGED_BYTES_MIN {
        charge.check_room()?;
    }
    Ok(())
}

pub(super) fn body(inner: Body, mut charge: Charge) -> Body {
    let bytes = inner.size_hint().lower();
    if bytes < CHARGED_BYTES_MIN {
        return inner;
    }
    charge.resize(bytes);
    Body::new(Charged {
        inner,
        charge: Arc::new(charge),
    })
}

/// A body or one of its frames. hyper drops the body before it has written the last frames, so each shares
/// the charge.
struct Charged<T> {
    inner: T,
    charge: Arc<Charge>,
}

impl AsRef<[u8]> for Charged<Bytes> {
    fn as_ref(&self) -> &[u8] {
        &self.inner
    }
}

impl http_body::Body for Charged<Body> {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let charge = Arc::clone(&self.charge);
        let frame = Pin::new(&mut self.inner).poll_frame(context);
        frame.map_ok(|frame| frame.map_data(|inner| Bytes::from_owner(Charged { inner, charge })))
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
