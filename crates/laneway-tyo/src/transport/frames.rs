//! Reads the sizes of WebSocket messages from their frame headers. The Socket.IO library has one size limit
//! for all sockets, and reports a message only when it is whole.

use std::io::{self, Cursor};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite, BufReader, ReadBuf};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::OpCode;

use super::connection::Connection;

const READ_BUFFER_BYTES: usize = 4_096;

/// A decrypted stream that tells its [`Connection`] how much is coming.
pub(super) struct FrameScanner<S> {
    stream: BufReader<S>,
    connection: Arc<Connection>,
    /// The part of the next frame header that has arrived.
    header: Vec<u8>,
    /// Unread payload of the current frame.
    remaining: u64,
    /// Payload of the current message's frames so far.
    message_bytes: u64,
    ends_message: bool,
}

impl<S: AsyncRead> FrameScanner<S> {
    pub(super) fn new(stream: S, connection: Arc<Connection>) -> Self {
        Self {
            stream: BufReader::with_capacity(READ_BUFFER_BYTES, stream),
            connection,
            header: Vec::new(),
            remaining: 0,
            message_bytes: 0,
            ends_message: false,
        }
    }

    fn scan(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((first, rest)) = bytes.split_first() {
            if self.remaining > 0 {
                let skipped = bytes.len().min(self.remaining.try_into().unwrap_or(usize::MAX));
                self.remaining -= skipped as u64;
                bytes = &bytes[skipped..];
            } else {
                self.header.push(*first);
                bytes = rest;
                let parsed = FrameHeader::parse(&mut Cursor::new(&self.header)).map_err(io::Error::other)?;
                let Some((header, length)) = parsed else { continue };
                self.header.clear();
                self.remaining = length;
                // A control frame may come between the fragments of a message.
                let is_data = matches!(header.opcode, OpCode::Data(_));
                self.ends_message = is_data && header.is_final;
                let total = self.message_bytes.saturating_add(length);
                self.connection.expect(total);
                if is_data {
                    self.message_bytes = total;
                }
            }
            if self.remaining == 0 && self.ends_message {
                self.message_bytes = 0;
                self.connection.end_message();
            }
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for FrameScanner<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.connection.is_websocket() {
            let start = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            return Poll::Ready(self.scan(&buffer.filled()[start..]));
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
