//! One plain HTTP request on a connection of its own.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A request to a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'a> {
    /// In upper case.
    pub method: &'a str,
    /// With the query.
    pub path: &'a str,
    /// Empty for none.
    pub body: &'a str,
    /// The bearer token, or empty for none.
    pub token: &'a str,
    /// Makes it safe to repeat a write.
    pub idempotency_key: Option<&'a str>,
}

impl<'a> Request<'a> {
    /// From `METHOD /path`, or `METHOD /path body`.
    pub fn from_line(line: &'a str) -> Self {
        let mut parts = line.splitn(3, ' ');
        Self {
            method: parts.next().unwrap_or_default(),
            path: parts.next().unwrap_or_default(),
            body: parts.next().unwrap_or_default(),
            ..Self::default()
        }
    }

    /// Sends it once to `http://host:port`. `timeout` limits each wait for the server's bytes.
    pub fn send(&self, url: &str, timeout: Duration) -> Result<Response> {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://"))?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        stream.write_all(&self.encode(url))?;
        let mut bytes = Vec::new();
        stream.read_to_end(&mut bytes)?;
        Response::decode(&bytes)
    }

    /// The bytes to send. The response to HTTP/1.0 is not chunked, and ends with its connection.
    pub fn encode(&self, url: &str) -> Vec<u8> {
        let host = url.trim_start_matches("http://");
        let mut head = format!("{} {} HTTP/1.0\r\nhost: {host}\r\n", self.method, self.path);
        if !self.token.is_empty() {
            head += &format!("authorization: Bearer {}\r\n", self.token);
        }
        if let Some(key) = self.idempotency_key {
            head += &format!("idempotency-key: {key}\r\n");
        }
        format!("{head}content-length: {}\r\n\r\n{}", self.body.len(), self.body).into_bytes()
    }
}

/// A node's response.
#[derive(Debug)]
pub struct Response {
    /// The status code.
    pub status: u16,
    /// Bytes that are not UTF-8 are replaced.
    pub body: String,
}

impl Response {
    /// From all that the server sent before it closed the connection.
    pub fn decode(bytes: &[u8]) -> Result<Self> {
        let text = String::from_utf8_lossy(bytes);
        let (head, body) = text.split_once("\r\n\r\n").context("there is no response")?;
        let status = head.split(' ').nth(1).context("the response has no status")?;
        if let Some(length) = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "))
        {
            ensure!(body.len() >= length.parse::<usize>()?, "the response was cut off");
        }
        Ok(Self {
            status: status.parse()?,
            body: body.to_owned(),
        })
    }
}

/// Whether the node at `http://host:port` responds to `/readyz` with 200.
pub fn is_ready(url: &str) -> bool {
    let response = Request::from_line("GET /readyz").send(url, PROBE_TIMEOUT);
    response.is_ok_and(|response| response.status == 200)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_response_is_decoded() {
        let bytes = b"HTTP/1.0 201 Created\r\ncontent-length: 2\r\n\r\n{}";
        let response = Response::decode(bytes).unwrap();
        assert_eq!((response.status, response.body.as_str()), (201, "{}"));
        for length in 0..bytes.len() {
            assert!(Response::decode(&bytes[..length]).is_err(), "{length}");
        }
    }
}
