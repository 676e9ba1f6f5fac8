//! Receiving request bodies: bounded each, bounded together, and not for ever.

mod refusal;
mod work;

use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, header};
use bytes::Bytes;
use flate2::bufread::MultiGzDecoder;
use http_body::{Body as _, Frame};
use http_body_util::BodyExt;
use laneway_node::budget::REQUEST_COPIES;
use laneway_node::memory::{Cap, Class, MemoryAccount, MemoryKind, Reservation, Size};
use laneway_node::process::anonymous_bytes;
use laneway_node::{Buffer, decompress, offload_rest, requeue};
use tokio::time::error::Elapsed;
use tokio::time::{Instant, timeout, timeout_at};

use crate::config::HttpConfig;
use crate::error::ApiError;
use crate::gateway::peak;
use crate::json;

/// Unit of the bound on all bodies together.
const UNIT_BYTES: u64 = 1024;

/// Shorter than the timeouts of common clients, so that they get a response which is safe to retry.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A larger body waits for its turn.
const SMALL_BYTES_MAX: usize = 1024 * 1024;

/// A large body that takes longer to arrive loses its reservation, so that a slow sender holds up no other.
const TURN_MAX: Duration = Duration::from_secs(3);

/// So does one that pauses for longer than this.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// How much of a refused body is still received, so that its sender gets to read the answer.
const DISCARD_BYTES_MAX: usize = 256 * 1024 * 1024;

/// How long a refused body is still received.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);

/// Bytes that are decompressed before the limits are checked and other tasks may run.
const GZIP_STEP_BYTES: u64 = 256 * 1024;

/// When the memory is full, essential bodies of up to this size use the class `Settle`.
const ESSENTIAL_BYTES_MAX: usize = 256 * 1024;

/// The action of an SQS or SNS request may be in its body. Those that delete messages are within this size.
const AWS_ESSENTIAL_BYTES_MAX: usize = 8 * 1024;

/// Receives bodies. One per gateway.
#[derive(Debug)]
pub(crate) struct BodyReader {
    body_bytes_max: usize,
    read_timeout: Duration,
    memory: MemoryAccount,
    cap: Arc<Cap>,
    /// Measures the process.
    measure: fn() -> u64,
}

/// A received body; counts against the bound on all bodies until it is dropped.
#[derive(Debug)]
pub(crate) struct Received {
    /// The body; `{}` when it says nothing.
    pub(crate) bytes: Bytes,
    /// Bytes of it, and of what it takes beyond them.
    length: usize,
    held: Held,
    work: Reservation,
    headroom: Option<Box<Reservation>>,
    /// The process had room for this peak before the body was parsed again.
    measured_peak: u64,
}

impl Received {
    /// Frees the body and all that was reserved for it.
    pub(crate) fn release(&mut self) {
        self.bytes = Bytes::new();
        self.held.memory.resize(Size::default());
        self.work.resize(Size::default());
        self.headroom = None;
    }
}

/// What one body has taken.
#[derive(Debug)]
struct Held {
    memory: Reservation,
    /// Up to this size, the body may use the class `Settle`.
    essential_bytes: usize,
}

impl Held {
    /// A body of unknown size may have claimed the room of the largest.
    fn shrink_claim(&mut self) {
        let size = self.memory.size();
        if size.claim > size.bytes {
            self.memory.resize(size.claiming(size.bytes));
        }
    }
}

impl BodyReader {
    pub(crate) fn new(config: &HttpConfig, memory: &MemoryAccount) -> Self {
        Self {
            body_bytes_max: config.body_bytes_max,
            read_timeout: config.body_read_timeout,
            memory: memory.clone(),
            cap: Cap::new((config.bodies_bytes_max as u64 / UNIT_BYTES).max(1) * UNIT_BYTES),
            measure: anonymous_bytes,
        }
    }

    /// Bytes that are held now, in steps of [`UNIT_BYTES`].
    pub(crate) fn held_bytes(&self) -> u64 {
        let settling = self.memory.reserved_bytes(Class::Settle) / REQUEST_COPIES;
        self.cap.used_bytes() + settling.next_multiple_of(UNIT_BYTES)
    }

    /// Receives a whole body.
    ///
    /// Errors: 413 over the bound of one body, 429 over the bound of all, 408 without progress, 400 on a
    /// broken transfer.
    pub(crate) async fn read(
        &self,
        headers: &HeaderMap,
        body: Body,
        is_essential: bool,
    ) -> Result<Received, ApiError> {
        let essential_bytes = if is_essential { ESSENTIAL_BYTES_MAX } else { 0 };
        let mut received = self.receive(headers, body, essential_bytes).await?;
        if is_gzip(headers, &received.bytes) {
            Box::pin(self.gunzip(&mut received)).await?;
        }
        received.bytes = json::or_empty_object(received.bytes);
        let parsing = peak::parsing(received.length, 0);
        if self.is_tight(&received, parsing) {
            Box::pin(self.wait_for_peak(&mut received, parsing.into())).await?;
        }
        Ok(received)
    }

    /// As [`Self::read`] for SQS and SNS, which sign exactly the bytes that were sent.
    pub(crate) async fn read_verbatim(&self, headers: &HeaderMap, body: Body) -> Result<Received, ApiError> {
        self.receive(headers, body, AWS_ESSENTIAL_BYTES_MAX).await
    }

    async fn receive(
        &self,
        headers: &HeaderMap,
        mut body: Body,
        essential_bytes: usize,
    ) -> Result<Received, ApiError> {
        let announced = headers
            .get(header::CONTENT_LENGTH)
            .and_then(|value| value.to_str().ok()?.parse::<usize>().ok());
        let mut held = Held {
            memory: self.reservation(Class::Body),
            essential_bytes,
        };
        let announced = announced.unwrap_or(0);
        let mut admitted = self.check_size(announced);
        if admitted.is_ok() && announced > SMALL_BYTES_MAX {
            admitted = Box::pin(self.wait_for_turn(&mut held, announced, announced)).await;
        }
        if let Err(error) = admitted {
            drop(held);
            Box::pin(discard(headers, body)).await;
            return Err(error);
        }
        let result = self.collect(announced, &mut body, held).await;
        if result.as_ref().is_err_and(ApiError::leaves_body) {
            // Whoever waited for `100 Continue` got it with the first look at the body.
            Box::pin(drain(body)).await;
        }
        result
    }

    /// Replaces a gzip body by its content, to which the limits apply.
    async fn gunzip(&self, received: &mut Received) -> Result<(), ApiError> {
        let compressed = std::mem::take(&mut received.bytes);
        let mut decoder = MultiGzDecoder::new(&compressed[..]);
        // The trailer gives the size, unless it is wrong or there are several members.
        let declared = compressed
            .last_chunk()
            .map_or(0, |size| u32::from_le_bytes(*size));
        let mut capacity = 0;
        if declared as usize > SMALL_BYTES_MAX && self.check_size(declared as usize).is_ok() {
            self.extend_turn(&mut received.held, compressed.len(), declared as usize)
                .await?;
            capacity = declared as usize;
        }
        let mut decoded = Buffer::with_capacity(capacity);
        let corrupt = |error| ApiError::bad_body(format!("the gzip body is corrupt: {error}"));
        let mut length = 0;
        while std::io::copy(&mut decoder.by_ref().take(GZIP_STEP_BYTES), &mut decoded).map_err(corrupt)? > 0 {
            let before = std::mem::replace(&mut length, decoded.as_ref().len());
            self.check_part(length)?;
            if length > SMALL_BYTES_MAX {
                self.extend_turn(&mut received.held, length, length).await?;
            }
            self.reserve(&mut received.held, length, 0)?;
            self.pause_if_large(before..length, capacity).await;
            tokio::task::yield_now().await;
        }
        received.length = length;
        received.held.shrink_claim();
        received.bytes = decoded.into();
        offload_rest(received.length).await;
        Ok(())
    }

    async fn collect(&self, announced: usize, body: &mut Body, mut held: Held) -> Result<Received, ApiError> {
        let mut capacity = announced;
        let mut turn_ends = (announced > SMALL_BYTES_MAX).then(|| Instant::now() + TURN_MAX);
        let mut is_slow = false;
        let mut first = Bytes::new();
        let mut all = Buffer::with_capacity(0);
        let mut length = 0usize;
        while !body.is_end_stream() {
            let next = match turn_ends.map(|end| end.min(Instant::now() + PAUSE_MAX)) {
                Some(end) => Box::pin(timeout_at(end, self.next_frame(body))).await,
                None => Ok(self.next_frame(body).await),
            };
            let Ok(next) = next else {
                is_slow = true;
                turn_ends = None;
                capacity = SMALL_BYTES_MAX;
                // Shrinking copies the body, which is worth it only while most of the buffer is unused.
                if all.room() > length {
                    all.set_capacity(0);
                }
                held.memory.resize(self.size(length, 0));
                continue;
            };
            let frame = match next {
                Err(_) => return Err(ApiError::body_timeout()),
                Ok(None) => break,
                Ok(Some(Err(error))) => {
                    return Err(ApiError::bad_body(format!(
                        "the body was cut off after {length} bytes: {error}"
                    )));
                }
                Ok(Some(Ok(frame))) => frame,
            };
            let Ok(data) = frame.into_data() else { continue };
            length += data.len();
            self.check_part(length)?;
            if length > announced.max(SMALL_BYTES_MAX)
                && !is_slow
                && Box::pin(self.extend_turn(&mut held, length, length)).await?
            {
                turn_ends = Some(Instant::now() + TURN_MAX);
            }
            self.reserve(&mut held, length, capacity)?;
            let pause = self.pause_if_large(length - data.len()..length, announced).await;
            turn_ends = turn_ends.map(|end| end + pause);
            if first.is_empty() {
                first = data;
            } else {
                if all.as_ref().is_empty() {
                    all.set_capacity(capacity.max(length));
                    all.extend(&first);
                }
                append(&mut all, &data);
            }
        }
        let bytes = if all.as_ref().is_empty() {
            first
        } else {
            all.into()
        };
        held.shrink_claim();
        // Parsing a large body would delay Raft heartbeats.
        offload_rest(length).await;
        Ok(Received {
            bytes,
            length,
            held,
            work: self.reservation(Class::Work),
            headroom: None,
            measured_peak: 0,
        })
    }

    /// Most bodies arrive with their head, and need no timer. hyper passes one on only after it was asked
    /// for.
    async fn next_frame(
        &self,
        body: &mut Body,
    ) -> Result<Option<Result<Frame<Bytes>, axum::Error>>, Elapsed> {
        tokio::select! {
            biased;
            frame = body.frame() => return Ok(frame),
            () = requeue() => {}
        }
        timeout(self.read_timeout, body.frame()).await
    }

    /// Unpacks a zstd frame that a body holds, of `bytes` bytes by its word. They count as if they had been
    /// received.
    ///
    /// Errors: as [`BodyReader::read`] for the bounds, 400 for a frame that holds something else.
    pub(crate) fn unpack(
        &self,
        received: &mut Received,
        packed: &[u8],
        bytes: u32,
    ) -> Result<Bytes, ApiError> {
        self.check_fits(bytes as usize)?;
        self.charge(received, u64::from(bytes))?;
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        let mut unpacked = Buffer::zeroed(bytes);
        if !decompress(packed, unpacked.as_mut()) {
            let message = format!("a part of the body is not a zstd frame of {bytes} bytes");
            return Err(ApiError::bad_body(message));
        }
        Ok(unpacked.into())
    }

    /// Largest body.
    pub(crate) fn bytes_max(&self) -> u64 {
        u64::try_from(self.body_bytes_max).unwrap_or(u64::MAX)
    }

    /// Has a body count for `bytes` more. Errors: as [`BodyReader::read`] for the bounds; what a body takes
    /// beyond its own bytes has the bound of a body.
    pub(crate) fn charge(&self, received: &mut Received, bytes: u64) -> Result<(), ApiError> {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        received.length = received.length.saturating_add(bytes);
        let bound = usize::try_from(self.cap.bytes_max).unwrap_or(usize::MAX);
        if received.length.saturating_sub(received.bytes.len()) > self.body_bytes_max
            || received.length > bound
        {
            return Err(ApiError::payload_too_large(self.body_bytes_max.min(bound)));
        }
        // A reserved peak includes these bytes, and must not take their room.
        let more = self
            .size(received.length, 0)
            .bytes
            .saturating_sub(received.held.memory.size().bytes);
        let mut work = received.work.size();
        work.bytes = work.bytes.saturating_sub(more);
        received.work.resize(work);
        self.reserve(&mut received.held, received.length, 0)
    }

    fn reservation(&self, class: Class) -> Reservation {
        let cap = (class == Class::Body).then_some(&self.cap);
        self.memory.reservation(class, MemoryKind::Requests, cap)
    }

    /// The size of a body of `length` in a buffer of at least `capacity`. The largest must fit on a small
    /// or full node, beside the connections of those that wait.
    fn size(&self, length: usize, capacity: usize) -> Size {
        let buffer = length.max(capacity) as u64;
        let most = self
            .memory
            .plan()
            .body
            .min(self.memory.in_flight_bytes_max() / 4 * 3);
        Size {
            bytes: buffer.saturating_mul(REQUEST_COPIES).min(most).max(buffer),
            payload: (length as u64).div_ceil(UNIT_BYTES).saturating_mul(UNIT_BYTES),
            claim: 0,
        }
    }

    /// Grows the reservation without waiting.
    fn reserve(&self, held: &mut Held, length: usize, capacity: usize) -> Result<(), ApiError> {
        let size = self.size(length, capacity);
        let is_essential = length.max(capacity) <= held.essential_bytes;
        let may_use = |class| class == Class::Body || is_essential;
        if may_use(held.memory.class()) && held.memory.try_reserve(size) {
            return Ok(());
        }
        let mut other = self.reservation(match held.memory.class() {
            Class::Body => Class::Settle,
            _ => Class::Body,
        });
        if !(may_use(other.class()) && other.try_reserve(size)) {
            return Err(self.no_room(&held.memory, size));
        }
        held.memory = other;
        Ok(())
    }

    /// Extends the turn of a body of unknown size to `length`. If it must wait, it does so only once, for the
    /// room of the largest body. Returns whether a new turn has begun.
    async fn extend_turn(&self, held: &mut Held, arrived: usize, length: usize) -> Result<bool, ApiError> {
        let size = self.size(length, 0);
        let is_new = held.memory.size().claim == 0;
        if held.memory.class() == Class::Settle {
            held.memory = self.reservation(Class::Body);
        }
        if held.memory.try_reserve(size.claiming(size.bytes)) {
            return Ok(is_new);
        }
        // It is not copied while it waits.
        held.memory.resize(Size::small(arrived as u64));
        self.wait_for_turn(held, length, self.body_bytes_max).await?;
        Ok(true)
    }

    /// Large bodies take turns, because those that grew side by side could all fail halfway.
    async fn wait_for_turn(&self, held: &mut Held, length: usize, length_max: usize) -> Result<(), ApiError> {
        let size = self.size(length, 0).claiming(self.size(length_max, 0).bytes);
        // One that cannot fit would only hold up the line.
        let can_fit = size.bytes < self.memory.in_flight_bytes_max() && size.payload <= self.cap.bytes_max;
        if can_fit && held.memory.reserve(size, WAIT_MAX).await {
            return Ok(());
        }
        Err(self.no_room(&held.memory, size))
    }
}

/// A body is in memory twice while its buffer grows. With powers of two, both copies together stay within
/// the default limit of one body.
fn append(body: &mut Buffer, data: &[u8]) {
    if data.len() > body.room() {
        body.set_capacity((body.as_ref().len() + data.len()).next_power_of_two());
    }
    body.extend(data);
}

/// The magic number is checked too, because some proxies decompress a body and leave the header.
fn is_gzip(headers: &HeaderMap, body: &[u8]) -> bool {
    let encoding = headers
        .get(header::CONTENT_ENCODING)
        .and_then(|value| value.to_str().ok());
    body.starts_with(b"\x1f\x8b") && encoding.is_some_and(|name| name.to_ascii_lowercase().contains("gzip"))
}

/// Receives and drops the rest of a refused body: closing a connection with unread bytes would reset it, and
/// its sender might never see the answer.
pub(crate) async fn discard(headers: &HeaderMap, body: Body) {
    // Whoever waits for `100 Continue` has sent nothing yet: asking for the rest would make it send all.
    if !headers.contains_key(header::EXPECT) {
        drain(body).await;
    }
}

async fn drain(mut body: Body) {
    if body.is_end_stream() {
        return;
    }
    let receive = async {
        let mut left = DISCARD_BYTES_MAX;
        while let Some(Ok(frame)) = body.frame().await {
            let Some(rest) = left.checked_sub(frame.data_ref().map_or(0, Bytes::len)) else {
                return;
            };
            left = rest;
        }
    };
    // Whether it took too long makes no difference: the answer goes out either way.
    let _ = timeout(DISCARD_TIMEOUT, receive).await;
}

#[cfg(test)]
mod tests {
    use laneway_node::memory::{MemoryPlan, ProcessLimit};

    use super::*;

    const LARGE: usize = 2 << 20;

    fn reader(body_bytes_max: usize, bodies_bytes_max: usize) -> BodyReader {
        let config = HttpConfig {
            body_bytes_max,
            bodies_bytes_max,
            ..HttpConfig::default()
        };
        BodyReader::new(&config, &MemoryAccount::new(1 << 20))
    }

    fn frames(frames: Vec<&'static [u8]>) -> Body {
        struct Frames(std::vec::IntoIter<&'static [u8]>);
        impl http_body::Body for Frames {
            type Data = Bytes;
            type Error = std::convert::Infallible;
            fn poll_frame(
                mut self: std::pin::Pin<&mut Self>,
                _: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Result<http_body::Frame<Bytes>, Self::Error>>> {
                let next = self
                    .0
                    .next()
                    .map(|data| Ok(http_body::Frame::data(Bytes::from_static(data))));
                std::task::Poll::Ready(next)
            }
        }
        Body::new(Frames(frames.into_iter()))
    }

    #[test]
    fn body_of_unknown_size_is_not_copied_in_its_second_half() {
        for chunk in [1_000, 7_000, 60_000] {
            let mut body = Buffer::with_capacity(2 * chunk);
            for count in 0..LARGE / chunk {
                assert!(
                    count * chunk <= LARGE / 2 || body.room() >= chunk,
                    "{count} x {chunk}"
                );
                append(&mut body, &vec![7; chunk]);
            }
            assert_eq!(body.as_ref(), vec![7; LARGE / chunk * chunk]);
        }
    }

    #[tokio::test]
    async fn frames_are_put_together() {
        let reader = reader(100, 10_000);
        for (given, whole) in [
            (vec![&b"{\"a\""[..], b":1", b"}"], &b"{\"a\":1}"[..]),
            (vec![b"[1]"], b"[1]"),
            (vec![], b"{}"),
            (vec![b" ", b"null"], b"{}"),
        ] {
            assert_eq!(
                reader
                    .read(&HeaderMap::new(), frames(given), false)
                    .await
                    .unwrap()
                    .bytes,
                whole
            );
        }
        assert_eq!(reader.held_bytes(), 0);
    }

    #[tokio::test]
    async fn body_over_its_bound_is_refused_whatever_its_headers_say() {
        let reader = reader(10, 10_000);
        let mut headers = HeaderMap::new();
        assert!(
            reader
                .read(&headers, frames(vec![b"12345", b"67890"]), false)
                .await
                .is_ok()
        );
        let error = reader
            .read(&headers, frames(vec![b"12345", b"67890", b"1"]), false)
            .await
            .unwrap_err();
        assert_eq!((error.parts().0, error.parts().1), (413, "payload_too_large"));
        headers.insert(header::CONTENT_LENGTH, 11.into());
        assert_eq!(
            reader
                .read(&headers, frames(vec![]), false)
                .await
                .unwrap_err()
                .parts()
                .0,
            413
        );
    }

    #[tokio::test]
    async fn refusal_of_a_body_of_unknown_size_says_that_its_figures_are_for_a_part() {
        let reader = BodyReader::new(&HttpConfig::default(), &MemoryAccount::new(4 << 20));
        let text = vec![b' '; 8 << 20];
        let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut gzip, &text).unwrap();
        for (name, value, body, is_part) in [
            (header::CONTENT_ENCODING, "gzip", gzip.finish().unwrap(), true),
            (header::TRANSFER_ENCODING, "chunked", text.clone(), true),
            (header::CONTENT_LENGTH, "8388608", text, false),
        ] {
            let headers = HeaderMap::from_iter([(name, value.parse().unwrap())]);
            let error = reader.read(&headers, body.into(), false).await.unwrap_err();
            let (status, _, message) = error.parts();
            assert_eq!(
                (status, message.contains("may need more")),
                (413, is_part),
                "{message}"
            );
        }
    }

    #[tokio::test]
    async fn full_memory_refuses_bodies_and_keeps_a_bounded_reserve_for_essential_ones() {
        let (reader, headers) = (reader(1 << 20, 1 << 20), HeaderMap::new());
        let read = |is_essential| reader.read(&headers, frames(vec![&[b'1'; 16_000]]), is_essential);
        let held = read(false).await.unwrap();
        assert_eq!(reader.memory.used_bytes(MemoryKind::Requests), 48_000);
        drop(held);
        let _responses = reader.memory.charge(MemoryKind::Responses, 1 << 20);
        let refusal = read(false).await.unwrap_err().failure().message;
        assert!(refusal.contains("memory_bytes_max"), "{refusal}");
        let acks = [read(true).await.unwrap(), read(true).await.unwrap()];
        assert_eq!(read(true).await.unwrap_err().parts().0, 429);
        drop(acks);
        assert_eq!(reader.memory.used_bytes(MemoryKind::Requests), 0);
    }

    /// Only one body of [`LARGE`] bytes has its turn at a time.
    fn small_node() -> (BodyReader, HeaderMap) {
        let reader = BodyReader::new(&HttpConfig::default(), &MemoryAccount::new(16 << 20));
        (
            reader,
            HeaderMap::from_iter([(header::CONTENT_LENGTH, LARGE.into())]),
        )
    }

    #[tokio::test(start_paused = true)]
    async fn large_bodies_wait_their_turn_however_much_memory_is_measured() {
        let (reader, headers) = small_node();
        reader.memory.record_sample(1 << 40, 20 << 20);
        let read = || reader.read(&headers, vec![b'1'; LARGE].into(), false);
        let first = read().await.unwrap();
        assert_eq!(read().await.unwrap_err().parts().0, 429);
        let mut second = Box::pin(read());
        assert!(timeout(TURN_MAX, &mut second).await.is_err());
        reader.read(&HeaderMap::new(), "ack".into(), true).await.unwrap();
        drop(first);
        assert_eq!(second.await.unwrap().bytes.len(), LARGE);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_body_loses_its_turn_and_still_arrives() {
        use futures_util::StreamExt;

        let (reader, headers) = small_node();
        let parts = futures_util::stream::iter([(0, 1), (0, 1), (20, LARGE - 2)]).then(
            |(seconds, bytes)| async move {
                tokio::time::sleep(Duration::from_secs(seconds)).await;
                Ok::<_, std::io::Error>(vec![b'1'; bytes])
            },
        );
        let (slow, fast) = tokio::join!(
            reader.read(&headers, Body::from_stream(parts), false),
            reader.read(&headers, vec![b'1'; LARGE].into(), false)
        );
        assert!(slow.unwrap().bytes == fast.unwrap().bytes);
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_senders_do_not_use_up_the_wait_of_another() {
        let (reader, headers) = small_node();
        let nothing = || Body::from_stream(futures_util::stream::pending::<std::io::Result<Bytes>>());
        let stalled = (0..10).map(|_| reader.read(&headers, nothing(), false));
        tokio::select! {
            biased;
            _ = futures_util::future::join_all(stalled) => panic!("the stalled bodies ended first"),
            read = reader.read(&headers, vec![b'1'; LARGE].into(), false) => assert_eq!(read.unwrap().length, LARGE),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn chunked_and_compressed_bodies_wait_their_turn() {
        let (reader, announced) = small_node();
        let plain = vec![b'1'; LARGE];
        let mut packed = Vec::new();
        let mut encoder = flate2::bufread::GzEncoder::new(&plain[..], flate2::Compression::fast());
        encoder.read_to_end(&mut packed).unwrap();
        let gzip =
            HeaderMap::from_iter([(header::CONTENT_ENCODING, header::HeaderValue::from_static("gzip"))]);
        for (headers, body) in [(HeaderMap::new(), plain.clone()), (gzip, packed)] {
            let first = reader
                .read(&announced, plain.clone().into(), false)
                .await
                .unwrap();
            let mut second = Box::pin(reader.read(&headers, body.into(), false));
            assert!(timeout(TURN_MAX, &mut second).await.is_err());
            drop(first);
            assert!(second.await.unwrap().bytes == plain);
        }
    }

    #[tokio::test]
    async fn body_that_cannot_fit_alone_is_told_what_it_needs() {
        let limit = ProcessLimit {
            bytes: 5 << 20,
            is_configured: false,
        };
        let memory = MemoryAccount::with_plan(MemoryPlan::new(Some(limit), 3 << 20));
        let reader = BodyReader::new(&HttpConfig::default(), &memory);
        let error = reader
            .read(&HeaderMap::new(), vec![b'1'; LARGE].into(), false)
            .await
            .unwrap_err();
        assert_eq!(error.parts().0, 413);
        assert!(error.parts().2.contains("needs 4 MiB"), "{error:?}");
    }

    #[tokio::test]
    async fn bodies_together_are_bounded() {
        let reader = reader(4096, 4096);
        let held = reader
            .read(&HeaderMap::new(), frames(vec![&[b' '; 3000]]), false)
            .await
            .unwrap();
        assert_eq!(reader.held_bytes(), 3072);
        let error = reader
            .read(&HeaderMap::new(), frames(vec![&[b' '; 3000]]), false)
            .await
            .unwrap_err();
        assert_eq!((error.parts().0, error.parts().1), (429, "overloaded"));
        assert_eq!(reader.held_bytes(), 3072);
        drop(held);
        assert_eq!(reader.held_bytes(), 0);
        assert!(
            reader
                .read(&HeaderMap::new(), frames(vec![&[b' '; 3000]]), false)
                .await
                .is_ok()
        );
    }
}
