//! Plugs mutual TLS into the node's network seam.

use std::io;
use std::pin::Pin;

use laneway_node::{PeerListener, PeerStream, PeerTransport, SecuredStream, TcpTransport};
use laneway_tls::{PeerIdentity, PeerTls, Stream};
use tokio::io::{join, split};

type Pending<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

#[derive(Debug)]
pub(crate) struct TlsTransport(pub(crate) PeerTls);

impl PeerTransport for TlsTransport {
    fn connect<'a>(&'a self, address: &'a str) -> Pending<'a, PeerStream> {
        TcpTransport.connect(address)
    }

    fn listen<'a>(&'a self, address: &'a str) -> Pending<'a, Box<dyn PeerListener>> {
        TcpTransport.listen(address)
    }

    fn secure_outgoing(&self, stream: PeerStream) -> Pending<'_, SecuredStream> {
        Box::pin(async {
            self.0
                .connect(join(stream.input, stream.output))
                .await
                .map(secured)
        })
    }

    fn secure_incoming(&self, stream: PeerStream) -> Pending<'_, SecuredStream> {
        Box::pin(async {
            self.0
                .accept(join(stream.input, stream.output))
                .await
                .map(secured)
        })
    }
}

fn secured((stream, identity): (Stream, PeerIdentity)) -> SecuredStream {
    let (input, output) = split(stream);
    SecuredStream {
        stream: PeerStream {
            input: Box::new(input),
            output: Box::new(output),
        },
        authenticate: Box::new(move |node| identity.check(node)),
    }
}
