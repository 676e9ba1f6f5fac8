//! The part of the NATS protocol that the benchmark needs. The official client would add minutes to every workspace build.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::{Context, Result, bail};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

#[derive(Debug)]
pub(super) struct Message {
    pub(super) reply: Option<String>,
    pub(super) body: String,
}

#[derive(Clone, Debug)]
pub(super) struct Connection {
    id: u32,
    output: UnboundedSender<String>,
    inboxes: Arc<Mutex<HashMap<u64, UnboundedSender<Message>>>>,
}

/// Receives the responses to its requests.
#[derive(Debug)]
pub(super) struct Inbox<'a> {
    connection: &'a Connection,
    id: u64,
    subject: String,
    messages: UnboundedReceiver<Message>,
}

impl Connection {
    pub(super) async fn open(port: u16) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let (input, socket) = stream.into_split();
        let (output, queued) = unbounded_channel();
        let connection = Self {
            id: rand::random(),
            output,
            inboxes: Arc::default(),
        };
        connection.send(format!(
            "CONNECT {{\"verbose\":false}}\r\nSUB _INBOX.{}.* 0\r\n",
            connection.id
        ));
        tokio::spawn(write(queued, socket));
        let reader = connection.clone();
        tokio::spawn(async move {
            // Requests report the end of the connection.
            let _ = reader.read(input).await;
            reader.inboxes().clear();
        });
        Ok(connection)
    }

    fn send(&self, text: String) {
        let _ = self.output.send(text);
    }

    fn inboxes(&self) -> MutexGuard<'_, HashMap<u64, UnboundedSender<Message>>> {
        self.inboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn inbox(&self) -> Inbox<'_> {
        let (id, (sender, messages)) = (rand::random(), unbounded_channel());
        self.inboxes().insert(id, sender);
        Inbox {
            connection: self,
            id,
            subject: format!("_INBOX.{}.{id}", self.id),
            messages,
        }
    }

    /// An inbox for deliveries. They keep their original subject, so only the subscription id identifies them.
    pub(super) fn subscription(&self) -> Inbox<'_> {
        let mut inbox = self.inbox();
        inbox.subject = format!("_INBOX.{}", inbox.id);
        self.send(format!("SUB {} {}\r\n", inbox.subject, inbox.id));
        inbox
    }

    async fn read(&self, input: OwnedReadHalf) -> Result<()> {
        let (mut input, mut line) = (BufReader::with_capacity(64 << 10, input), String::new());
        loop {
            line.clear();
            input.read_line(&mut line).await?;
            match line.split_ascii_whitespace().collect::<Vec<_>>()[..] {
                ["MSG", subject, subscription, ref reply @ .., bytes] => {
                    let mut body = vec![0; bytes.parse()?];
                    input.read_exact(&mut body).await?;
                    input.read_exact(&mut [0; 2]).await?;
                    let id = subject
                        .rsplit('.')
                        .next()
                        .filter(|_| subscription == "0")
                        .unwrap_or(subscription);
                    let message = Message {
                        reply: reply.first().map(ToString::to_string),
                        body: String::from_utf8(body)?,
                    };
                    if let Some(inbox) = self.inboxes().get(&id.parse()?) {
                        let _ = inbox.send(message);
                    }
                }
                ["PING"] => self.send("PONG\r\n".to_owned()),
                ["INFO", ..] => {}
                _ => bail!("unexpected line {line:?}"),
            }
        }
    }
}

async fn write(mut queued: UnboundedReceiver<String>, mut socket: OwnedWriteHalf) -> Result<()> {
    while let Some(mut text) = queued.recv().await {
        tokio::task::yield_now().await;
        text.extend(std::iter::from_fn(|| queued.try_recv().ok()));
        socket.write_all(text.as_bytes()).await?;
    }
    Ok(())
}

impl Inbox<'_> {
    pub(super) fn request(&self, subject: &str, body: &str) {
        self.connection.send(format!(
            "PUB {subject} {} {}\r\n{body}\r\n",
            self.subject,
            body.len()
        ));
    }

    pub(super) async fn next(&mut self) -> Result<Message> {
        self.messages.recv().await.context("the NATS connection ended")
    }
}

impl Drop for Inbox<'_> {
    fn drop(&mut self) {
        self.connection.inboxes().remove(&self.id);
    }
}
