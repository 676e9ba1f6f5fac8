//! Reads the sizes of WebSocket messages from their frame headers. The Socket.IO library has one size limit
//! for all sockets, and reports a message only when it is whole.
//!
//! The library also keeps a buffer as large as a socket's largest frame, so it gets large ones in fragments.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{Data, OpCode};

use super::connection::Connection;

const READ_BUFFER_BYTES: usize = 4_096;

/// A multiple of four, so that each fragment can keep the frame's mask.
const FRAGMENT_BYTES_MAX: usize = 64 << 10;

/// A decrypted stream that tells its [`Connection`] how much is coming.
pub(super) struct FrameScanner<S> {
    stream: BufReader<S>,
    connection: Arc<Connection>,
    /// The part of the next frame header that has arrived.
    header: Vec<u8>,
    /// The current frame, and its payload after the current fragment.
    frame: FrameHeader,
    remaining: u64,
    /// What the library has not yet read of the current fragment.
    fragment_header: Vec<u8>,
    fragment_bytes: usize,
    /// Payload of the current message's frames so far.
    message_bytes: u64,
    ends_message: bool,
}

impl<S: AsyncRead + Unpin> FrameScanner<S> {
    pub(super) fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self {
            stream: BufReader::with_capacity(READ_BUFFER_BYTES, stream),
            connection,
            header: Vec::new(),
            frame: FrameHeader::default(),
            remaining: 0,
            fragment_header: Vec::new(),
            fragment_bytes: 0,
            message_bytes: 0,
            ends_message: false,
        }
    }

    /// Reads no further than the end of a fragment.
    fn poll_fragment(&mut self, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if self.fragment_header.is_empty() && self.fragment_bytes == 0 {
            if self.remaining == 0 && !ready!(self.poll_header(cx))? {
                return Poll::Ready(Ok(()));
            }
            self.start_fragment()?;
        }
        if self.fragment_header.is_empty() {
            ready!(Pin::new(&mut self.stream).poll_fill_buf(cx))?;
        }
        let count = self.fragment_header.len().min(buffer.remaining());
        buffer.put_slice(self.fragment_header.drain(..count).as_slice());
        let payload = self.stream.buffer();
        let count = payload.len().min(self.fragment_bytes).min(buffer.remaining());
        buffer.put_slice(&payload[..count]);
        Pin::new(&mut self.stream).consume(count);
        self.fragment_bytes -= count;
        Poll::Ready(Ok(()))
    }

    /// Starts the next frame. Returns false at the end of the stream.
    fn poll_header(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<bool>> {
        // By now the library has passed the message on, so its event has taken over the charge.
        if std::mem::take(&mut self.ends_message) {
            self.message_bytes = 0;
            self.connection.end_message();
        }
        (self.frame, self.remaining) = loop {
            let Some(byte) = ready!(Pin::new(&mut self.stream).poll_fill_buf(cx))?.first() else {
                return Poll::Ready(Ok(false));
            };
            self.header.push(*byte);
            Pin::new(&mut self.stream).consume(1);
            if let Some(parsed) =
                FrameHeader::parse(&mut Cursor::new(&self.header)).map_err(io::Error::other)?
            {
                break parsed;
            }
        };
        self.header.clear();
        let total = self.message_bytes.saturating_add(self.remaining);
        self.connection.expect(total);
        // A control frame may come between the fragments of a message.
        if matches!(self.frame.opcode, OpCode::Data(_)) {
            (self.message_bytes, self.ends_message) = (total, self.frame.is_final);
        }
        Poll::Ready(Ok(true))
    }

    /// A control frame that needs several fragments is invalid, and stays so.
    fn start_fragment(&mut self) -> io::Result<()> {
        self.fragment_bytes = FRAGMENT_BYTES_MAX.min(self.remaining.try_into().unwrap_or(usize::MAX));
        self.remaining -= self.fragment_bytes as u64;
        let mut header = self.frame.clone();
        header.is_final &= self.remaining == 0;
        self.frame.opcode = OpCode::Data(Data::Continue);
        header
            .format(self.fragment_bytes as u64, &mut self.fragment_header)
            .map_err(io::Error::other)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FrameScanner<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.connection.is_websocket() {
            return self.poll_fragment(cx, buffer);
        }
        // One line at a time, or frames that were sent with the upgrade request would pass unseen.
        let bytes = ready!(Pin::new(&mut self.stream).poll_fill_buf(cx))?;
        let line = bytes
            .split_inclusive(|byte| *byte == b'\n')
            .next()
            .unwrap_or_default();
        let count = line.len().min(buffer.remaining());
        buffer.put_slice(&line[..count]);
        Pin::new(&mut self.stream).consume(count);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for FrameScanner<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buffer)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
