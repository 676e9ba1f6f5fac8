//! A TCP connection that reports its progress to the socket that it carries.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Sleep, sleep};

use super::connection::Connection;
use crate::broker::lock;

const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
const READ_PAUSE: Duration = Duration::from_millis(10);

pub(super) struct MeteredStream {
    stream: TcpStream,
    connection: Arc<Connection>,
    write_timeout: Option<Pin<Box<Sleep>>>,
    read_pause: Option<Pin<Box<Sleep>>>,
    is_half_closed: bool,
    _permit: OwnedSemaphorePermit,
}

impl MeteredStream {
    pub(super) fn new(stream: TcpStream, connection: Arc<Connection>, permit: OwnedSemaphorePermit) -> Self {
        let _ = stream.set_nodelay(true);
        Self {
            stream,
            connection,
            write_timeout: None,
            read_pause: None,
            is_half_closed: false,
            _permit: permit,
        }
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.connection.reader.register(cx.waker());
        loop {
            let flow = self.connection.flow()?;
            // The client sees the connection end, while what it has already sent can still be read.
            if !self.is_half_closed && flow.as_ref().is_some_and(|flow| flow.draining.load(SeqCst)) {
                self.is_half_closed = Pin::new(&mut self.stream).poll_shutdown(cx).is_ready();
            }
            if self.connection.may_read(flow.as_deref())? {
                let before = buffer.filled().len();
                ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
                let bytes = buffer.filled().len() - before;
                return Poll::Ready(self.connection.record_read(bytes, flow.as_deref()));
            }
            if let Some(flow) = flow {
                *lock(&flow.paused_at) = Some(Instant::now());
            }
            ready!(
                self.read_pause
                    .get_or_insert_with(|| Box::pin(sleep(READ_PAUSE)))
                    .as_mut()
                    .poll(cx)
            );
            self.read_pause = None;
        }
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        let flow = self.connection.flow()?;
        let Poll::Ready(bytes) = Pin::new(&mut self.stream).poll_write(cx, buffer)? else {
            ready!(
                self.write_timeout
                    .get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)))
                    .as_mut()
                    .poll(cx)
            );
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        };
        self.write_timeout = None;
        if let Some(flow) = flow {
            flow.record_write(bytes);
        }
        Poll::Ready(Ok(bytes))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
