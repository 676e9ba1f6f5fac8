//! The peer connections of a node of `laneway dev`, which carry nothing while the node is cut off.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use laneway_node::dev::{Call, Fault, Link, Outage};
use laneway_node::{PeerListener, PeerStream, PeerTransport, TcpTransport};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

type Pending<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

/// Plain TCP, with a switch. As on a real network, a cut closes no connection.
#[derive(Clone, Debug)]
pub(crate) struct Network {
    is_cut: watch::Receiver<bool>,
}

impl Network {
    /// Follows the controller's orders for this node, and confirms each cut.
    pub(crate) fn start(link: Arc<Link>, node: u16) -> Self {
        let (switch, is_cut) = watch::channel(false);
        let (mut settings, fault) = (link.watch_settings(), Fault::CutOff);
        tokio::spawn(async move {
            loop {
                let is_cut = settings.borrow_and_update().outage == Some(Outage { fault, node });
                switch.send_replace(is_cut);
                if is_cut {
                    drop(link.call::<()>(Call::IsCutOff).await);
                }
                if settings.changed().await.is_err() {
                    return;
                }
            }
        });
        Self { is_cut }
    }

    fn gate<T>(&self, inner: T) -> Box<Gated<T>> {
        Box::new(Gated {
            inner,
            is_cut: self.is_cut.clone(),
            healed: None,
        })
    }

    fn gate_both(&self, stream: PeerStream) -> PeerStream {
        PeerStream {
            input: self.gate(stream.input),
            output: self.gate(stream.output),
        }
    }
}

impl PeerTransport for Network {
    fn connect<'a>(&'a self, address: &'a str) -> Pending<'a, io::Result<PeerStream>> {
        Box::pin(async move { Ok(self.gate_both(TcpTransport.connect(address).await?)) })
    }

    fn listen<'a>(&'a self, address: &'a str) -> Pending<'a, io::Result<Box<dyn PeerListener>>> {
        Box::pin(async move {
            let listener = Listener(TcpTransport.listen(address).await?, self.clone());
            Ok(Box::new(listener) as Box<dyn PeerListener>)
        })
    }
}

#[derive(Debug)]
struct Listener(Box<dyn PeerListener>, Network);

impl PeerListener for Listener {
    fn accept(&self) -> Pending<'_, io::Result<(PeerStream, String)>> {
        Box::pin(async move {
            let (stream, from) = self.0.accept().await?;
            Ok((self.1.gate_both(stream), from))
        })
    }

    fn address(&self) -> String {
        self.0.address()
    }
}

/// One direction of a connection.
struct Gated<T> {
    inner: T,
    is_cut: watch::Receiver<bool>,
    healed: Option<Pending<'static, ()>>,
}

impl<T: Unpin> Gated<T> {
    fn poll_open(&mut self, context: &mut Context<'_>) -> Poll<Pin<&mut T>> {
        if *self.is_cut.borrow() {
            let mut is_cut = self.is_cut.clone();
            let healed = async move { drop(is_cut.wait_for(|is_cut| !is_cut).await) };
            ready!(
                self.healed
                    .get_or_insert_with(|| Box::pin(healed))
                    .as_mut()
                    .poll(context)
            );
        }
        self.healed = None;
        Poll::Ready(Pin::new(&mut self.inner))
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for Gated<T> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context)).poll_read(context, buffer)
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Gated<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(context)).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready!(self.get_mut().poll_open(context)).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context)).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.get_mut().poll_open(context)).poll_shutdown(context)
    }
}
