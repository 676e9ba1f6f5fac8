//! TLS on the ports that serve HTTP.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio_rustls::TlsAcceptor;

use crate::certificates::Certificates;

/// Includes the wait for the first byte.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// About one TLS record.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// How much of a plain request is read, so that closing does not reset the connection before the client has
/// the response.
const DISCARD_BYTES_MAX: u64 = 1 << 20;

const TLS_REQUIRED: &str = r#"{"error":"this port requires TLS: use https://","code":"bad_request"}"#;

/// A byte stream in both directions.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A connection with or without TLS. Writes must be flushed.
pub type Stream = Box<dyn Io>;

/// The TLS policy of one port. The default is plain text only.
#[derive(Clone, Debug, Default)]
pub struct Acceptor {
    certificates: Option<Arc<Certificates>>,
    required: bool,
}

impl Acceptor {
    /// Unless TLS is `required`, the port serves plain text as well.
    pub fn new(certificates: Arc<Certificates>, required: bool) -> Self {
        Self {
            certificates: Some(certificates),
            required,
        }
    }

    /// Runs the handshake, if any. Returns the connection and whether it uses TLS.
    pub async fn accept(&self, stream: impl Io) -> io::Result<(Stream, bool)> {
        let stream: Stream = Box::new(stream);
        let Some(certificates) = &self.certificates else {
            return Ok((stream, false));
        };
        tokio::time::timeout(HANDSHAKE_TIMEOUT, Box::pin(self.negotiate(certificates, stream))).await?
    }

    async fn negotiate(&self, certificates: &Certificates, stream: Stream) -> io::Result<(Stream, bool)> {
        let mut stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        if starts_with_tls(&mut stream).await? {
            let config = certificates
                .current()
                .server
                .clone()
                .ok_or(io::ErrorKind::Unsupported)?;
            return Ok((Box::new(TlsAcceptor::from(config).accept(stream).await?), true));
        }
        if !self.required {
            return Ok((Box::new(stream), false));
        }
        let response = format!(
            "HTTP/1.1 400 Bad Request\r\ncontent-type: application/json\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{TLS_REQUIRED}",
            TLS_REQUIRED.len()
        );
        stream.write_all(response.as_bytes()).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(DISCARD_BYTES_MAX), &mut tokio::io::sink()).await?;
        Err(io::Error::other("plain text on a port that requires TLS"))
    }
}

/// Looks for a TLS handshake record. HTTP starts with a letter, and a peer with the length of its hello, far
/// below 0x0316.
pub(crate) async fn starts_with_tls(stream: &mut BufReader<impl Io>) -> io::Result<bool> {
    Ok(matches!(stream.fill_buf().await?, [0x16] | [0x16, 0x03, ..]))
}
