//! A small blocking Socket.IO client. The server crate's tests use it too.

use std::collections::VecDeque;
use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use parking_lot::Mutex;
use serde_json::{Value, json};
use tungstenite::protocol::Role;
use tungstenite::{Message, WebSocket};

const WAIT_MAX: Duration = Duration::from_secs(60);
/// The name under which a Socket.IO disconnect appears among the events.
pub(crate) const DISCONNECT: &str = "disconnect";

/// Dropping it breaks the connection, as a crash would.
pub(crate) struct Socket {
    writer: Arc<Mutex<WebSocket<TcpStream>>>,
    incoming: Receiver<(String, Value)>,
    skipped: VecDeque<(String, Value)>,
}

impl Socket {
    #[track_caller]
    pub(crate) fn connect(address: &str) -> Self {
        Self::try_connect(address).unwrap()
    }

    pub(crate) fn try_connect(address: &str) -> Result<Self, String> {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_nodelay(true).unwrap();
        let url = format!("ws://{address}/socket.io/?EIO=4&transport=websocket");
        let (mut reader, _) =
            tungstenite::client(url, stream.try_clone().unwrap()).map_err(|error| error.to_string())?;
        let writer = Arc::new(Mutex::new(WebSocket::from_raw_socket(stream, Role::Client, None)));
        let ((events, incoming), shared) = (channel(), Arc::clone(&writer));
        std::thread::spawn(move || {
            while let Ok(Message::Text(packet)) = reader.read() {
                let send = |text: &str| drop(shared.lock().send(text.into()));
                match packet.as_bytes() {
                    [b'0', ..] => send("40"),
                    b"2" => send("3"),
                    [b'4', b'0', ..] => drop(events.send(("connect".to_owned(), Value::Null))),
                    b"41" => drop(events.send((DISCONNECT.to_owned(), Value::Null))),
                    [b'4', b'2', event @ ..] => drop(events.send(serde_json::from_slice(event).unwrap())),
                    [b'4', b'3', b'0', arguments @ ..] => {
                        let (response,) = serde_json::from_slice(arguments).unwrap();
                        drop(events.send(("callback".to_owned(), response)));
                    }
                    _ => {}
                }
            }
        });
        let mut socket = Self {
            writer,
            incoming,
            skipped: VecDeque::new(),
        };
        socket.next("connect").ok_or("closed")?;
        Ok(socket)
    }

    /// Like the published clients, it does not notice a failure.
    pub(crate) fn emit(&self, event: &str, payload: &Value) {
        self.send(format!("42{}", json!([event, payload])));
    }

    fn send(&self, packet: String) {
        drop(self.writer.lock().send(packet.into()));
    }

    /// Writes bytes outside any frame, in a thread, because the server may not read them.
    pub(crate) fn write_raw(&self, bytes: Vec<u8>) {
        let writer = Arc::clone(&self.writer);
        let mut stream = writer.lock().get_ref().try_clone().unwrap();
        std::thread::spawn(move || stream.write_all(&bytes));
    }

    #[track_caller]
    pub(crate) fn call(&mut self, event: &str, payload: &Value) -> Value {
        self.send(format!("420{}", json!([event, payload])));
        self.take("callback")
    }

    #[track_caller]
    pub(crate) fn confirm(&mut self, event: &str, payload: &Value) -> Value {
        let response = self.call(event, payload);
        assert_eq!(response["ok"], true, "{event}: {response}");
        response
    }

    #[track_caller]
    pub(crate) fn take(&mut self, event: &str) -> Value {
        self.next(event).expect("the connection is open")
    }

    /// The next event whose name starts with `prefix`, or `None` once the connection has ended.
    #[track_caller]
    pub(crate) fn next(&mut self, prefix: &str) -> Option<Value> {
        if let Some(at) = self.skipped.iter().position(|(name, _)| name.starts_with(prefix)) {
            return self.skipped.remove(at).map(|(_, payload)| payload);
        }
        loop {
            match self.incoming.recv_timeout(WAIT_MAX) {
                Ok((name, payload)) if name.starts_with(prefix) => return Some(payload),
                Ok(other) => self.skipped.push_back(other),
                Err(RecvTimeoutError::Disconnected) => return None,
                Err(RecvTimeoutError::Timeout) => panic!("no {prefix}, only {:?}", self.skipped),
            }
        }
    }

    /// Whether the connection lasts for another `wait`.
    pub(crate) fn stays_open(&mut self, wait: Duration) -> bool {
        loop {
            match self.incoming.recv_timeout(wait) {
                Ok(event) => self.skipped.push_back(event),
                Err(error) => return error == RecvTimeoutError::Timeout,
            }
        }
    }

    /// Waits for the connection to break. Clients would not reconnect after a Socket.IO disconnect.
    #[track_caller]
    pub(crate) fn expect_close(&mut self) {
        assert_eq!(self.next(DISCONNECT), None);
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        drop(self.writer.lock().get_ref().shutdown(Shutdown::Both));
    }
}

/// Returns the whole response, which is empty if the server broke the connection.
pub(crate) fn http(address: &str, method_and_path: &str, body: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(WAIT_MAX)).unwrap();
    let head = format!(
        "host: {address}\r\nconnection: close\r\ncontent-length: {}",
        body.len()
    );
    drop(stream.write_all(format!("{method_and_path} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes()));
    let mut response = String::new();
    drop(stream.read_to_string(&mut response));
    response
}
