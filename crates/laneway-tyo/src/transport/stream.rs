//! A TCP connection that reports its progress to the socket that it carries.

use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Sleep, sleep};

use crate::broker::{Broker, lock};
use crate::client::{Flow, public_id};

const WRITE_TIMEOUT: Duration = Duration::from_secs(15);
/// Above this many unprocessed bytes, reading pauses, which slows the producer down.
const READ_AHEAD_BYTES: usize = 8 << 20;
const READ_PAUSE: Duration = Duration::from_millis(10);

/// The socket that a connection carries. With polling, each request may be for another.
#[derive(Clone, Default)]
pub(super) struct Binding(Arc<Mutex<Option<Bound>>>);

struct Bound {
    client: String,
    flow: Option<Arc<Flow>>,
}

impl Binding {
    pub(super) fn set(&self, socket_id: Option<&str>) {
        *lock(&self.0) = socket_id.map(|id| Bound {
            client: public_id(id),
            flow: None,
        });
    }
}

pub(super) struct MeteredStream {
    stream: TcpStream,
    broker: Arc<Broker>,
    binding: Binding,
    write_timeout: Option<Pin<Box<Sleep>>>,
    read_pause: Option<Pin<Box<Sleep>>>,
    _permit: OwnedSemaphorePermit,
}

impl MeteredStream {
    pub(super) fn new(
        stream: TcpStream,
        broker: Arc<Broker>,
        binding: Binding,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let _ = stream.set_nodelay(true);
        Self {
            stream,
            broker,
            binding,
            write_timeout: None,
            read_pause: None,
            _permit: permit,
        }
    }

    fn flow(&self) -> io::Result<Option<Arc<Flow>>> {
        let Some(bound) = &mut *lock(&self.binding.0) else {
            return Ok(None);
        };
        if bound.flow.is_none() {
            bound.flow = self
                .broker
                .client(&bound.client)
                .map(|client| Arc::clone(&client.flow));
        }
        match &bound.flow {
            Some(flow) if flow.aborted.load(Relaxed) => Err(io::ErrorKind::ConnectionAborted.into()),
            flow => Ok(flow.clone()),
        }
    }
}

impl AsyncRead for MeteredStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self
            .flow()?
            .is_some_and(|flow| flow.unprocessed.load(Relaxed) > READ_AHEAD_BYTES)
        {
            ready!(
                self.read_pause
                    .get_or_insert_with(|| Box::pin(sleep(READ_PAUSE)))
                    .as_mut()
                    .poll(cx)
            );
            self.read_pause = None;
        }
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for MeteredStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        let flow = self.flow()?;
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
