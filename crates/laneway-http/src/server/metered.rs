//! Charges a connection's read buffer before it grows.
//!
//! hyper keeps a whole request head in that buffer, doubles the buffer whenever a read fills it, and keeps it
//! while the connection is idle. So this limits the size of each read, and ends a connection whose head
//! outgrows what can be charged.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use laneway_tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::slot::Slot;

/// The buffer that hyper begins with, which every connection is charged for.
const BUFFER_BYTES_FIRST: usize = 8 << 10;

/// The buffer that every connection may have, however full the memory is.
const BUFFER_BYTES_MIN: usize = 2 * BUFFER_BYTES_FIRST;

/// Only a head makes the buffer larger than this.
const BODY_BUFFER_BYTES_MAX: usize = 128 << 10;

/// At most [`LARGE_HEADS_MAX`] unfinished heads may be larger than this.
const SMALL_HEAD_BYTES: usize = 32 << 10;
pub(super) const LARGE_HEADS_MAX: usize = 32;

pub(super) struct Metered {
    stream: Stream,
    slot: Arc<Slot>,
    large_heads: Arc<Semaphore>,
    large_head: Option<OwnedSemaphorePermit>,
    /// What has arrived of the current head.
    head_bytes: usize,
    /// The requests that had begun at the last read.
    requests: u64,
    /// The size that the buffer may reach.
    buffer_bytes: usize,
    has_outgrown_first_buffer: bool,
}

impl Metered {
    pub(super) fn new(stream: Stream, slot: Arc<Slot>, large_heads: Arc<Semaphore>) -> Self {
        Self {
            stream,
            slot,
            large_heads,
            large_head: None,
            head_bytes: 0,
            requests: 0,
            buffer_bytes: BUFFER_BYTES_MIN,
            has_outgrown_first_buffer: false,
        }
    }

    fn try_double_buffer(&mut self) -> bool {
        let fits = self.slot.charge().try_grow(self.buffer_bytes as u64);
        if fits {
            self.buffer_bytes *= 2;
        }
        fits
    }

    fn make_room_for_head(&mut self) -> io::Result<()> {
        if self.head_bytes > SMALL_HEAD_BYTES && self.large_head.is_none() {
            let permit = Arc::clone(&self.large_heads).try_acquire_owned();
            self.large_head = Some(permit.map_err(|_| io::Error::other("too many large request heads"))?);
        }
        if self.head_bytes >= self.buffer_bytes && !self.try_double_buffer() {
            return Err(io::Error::other("no memory for a large request head"));
        }
        Ok(())
    }
}

impl AsyncRead for Metered {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let (requests, awaits_head) = this.slot.progress();
        if requests != this.requests {
            (this.requests, this.head_bytes, this.large_head) = (requests, 0, None);
        }
        this.make_room_for_head()?;
        let (limit, before) = (this.buffer_bytes / 2, buffer.filled().len());
        let mut limited = (&mut this.stream).take(limit as u64);
        ready!(Pin::new(&mut limited).poll_read(context, buffer))?;
        let bytes = buffer.filled().len() - before;
        if awaits_head {
            this.head_bytes += bytes;
        } else if bytes == limit && this.buffer_bytes < BODY_BUFFER_BYTES_MAX {
            // Without memory, the body still arrives in small reads.
            this.try_double_buffer();
        }
        if !this.has_outgrown_first_buffer && bytes.max(this.head_bytes) >= BUFFER_BYTES_FIRST {
            this.has_outgrown_first_buffer = true;
            this.slot
                .charge()
                .grow((BUFFER_BYTES_MIN - BUFFER_BYTES_FIRST) as u64);
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Metered {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    /// Otherwise hyper would copy each response into a buffer of its own.
    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
