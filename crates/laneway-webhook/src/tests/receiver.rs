//! A webhook receiver whose every response is written by the test.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;

use super::DEADLINE;

pub(super) struct Receiver(TcpListener);

impl Receiver {
    pub(super) async fn start() -> Self {
        Self(TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    pub(super) fn url(&self) -> String {
        format!("http://{}/hook", self.0.local_addr().unwrap())
    }

    pub(super) async fn accept(&self) -> TcpStream {
        timeout(DEADLINE, self.0.accept()).await.unwrap().unwrap().0
    }

    pub(super) async fn next(&self) -> Request<TcpStream> {
        Request::read(self.accept().await).await
    }

    /// Whether nobody connects for longer than the dispatcher needs to start a worker.
    pub(super) async fn stays_idle(&self) -> bool {
        timeout(Duration::from_millis(500), self.0.accept())
            .await
            .is_err()
    }
}

pub(super) struct Request<S> {
    pub(super) headers: BTreeMap<String, String>,
    pub(super) body: String,
    stream: BufReader<S>,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Request<S> {
    pub(super) async fn read(stream: S) -> Self {
        let mut lines = BufReader::new(stream).lines();
        assert_eq!(lines.next_line().await.unwrap().unwrap(), "POST /hook HTTP/1.1");
        let mut headers = BTreeMap::new();
        while let Some((name, value)) = lines.next_line().await.unwrap().unwrap().split_once(':') {
            headers.insert(name.to_lowercase(), value.trim().to_owned());
        }
        let mut stream = lines.into_inner();
        let mut body = vec![0; headers["content-length"].parse().unwrap()];
        stream.read_exact(&mut body).await.unwrap();
        Self {
            headers,
            body: String::from_utf8(body).unwrap(),
            stream,
        }
    }

    pub(super) fn receive_count(&self) -> u32 {
        self.headers["laneway-receive-count"].parse().unwrap()
    }

    pub(super) async fn respond(mut self, status: u16) {
        self.write(&format!(
            "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
        ))
        .await;
    }

    pub(super) async fn write(&mut self, text: &str) {
        self.stream.write_all(text.as_bytes()).await.unwrap();
        self.stream.flush().await.unwrap();
    }

    pub(super) async fn wait_for_close(mut self) {
        let _ = timeout(DEADLINE, self.stream.read_u8()).await.unwrap();
    }
}
