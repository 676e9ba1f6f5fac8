//! The link between a node of `laneway dev` and its controller, which decides the faults and owns the
//! clock's offset. A node of `laneway serve` has none.
//!
//! The controller outlives the nodes, so a node that was killed loses no count. Both send lines of JSON.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};

use crate::api::{ErrorClass, ErrorCode, RequestError};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    Repeat,
    LostResponse,
    LostDelivery,
    Slow,
    Overload,
    Reorder,
    Kill,
    Freeze,
    /// Happens only on request.
    CutOff,
}

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Self::Repeat => "repeat",
            Self::LostResponse => "lost-response",
            Self::LostDelivery => "lost-delivery",
            Self::Slow => "slow",
            Self::Overload => "overload",
            Self::Reorder => "reorder",
            Self::Kill => "kill",
            Self::Freeze => "freeze",
            Self::CutOff => "cut-off",
        }
    }
}

/// Each kind of request is counted apart, so that the number of empty polls changes no other fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum RequestKind {
    Send,
    Receive,
    Ack,
    Write,
    Read,
}

/// What a node asks of the controller.
#[derive(Debug, Serialize, Deserialize)]
pub enum Call {
    /// The node has started.
    Serving,
    /// Returns a [`Decision`]. `acks` has a key for each message that the request acknowledges.
    Decide {
        queue: String,
        kind: RequestKind,
        acks: Vec<u64>,
    },
    /// Returns whether to lose the deliveries of a receive. `messages` has a key for each.
    DecideLoss {
        queue: String,
        messages: Vec<u64>,
    },
    Record(Event),
    /// Returns a [`Report`].
    Report,
    /// Returns a [`Report`].
    SetFaults {
        faults: String,
        seed: Option<u32>,
    },
    /// Returns once every running node has been sent the new offset.
    Advance {
        ms: u64,
    },
    /// Returns the node for an [`Outage`], which is not the caller. Returns none while a node is away.
    ChooseNode,
    /// Returns whether the outage was ordered, which it is not while a node is away.
    BeginOutage(Outage),
    /// The caller no longer exchanges anything with its peers.
    IsCutOff,
    /// Returns whether the ordered outage has taken effect.
    HasOutageBegun,
    /// Ends the outage, if there is one. Returns whether all nodes run.
    EndOutage,
}

/// A fault that a test has asked for, which lasts until the test ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    pub fault: Fault,
    pub node: u16,
}

/// What the controller sends.
#[derive(Debug, Serialize, Deserialize)]
pub enum Update {
    /// Comes first, and after each change.
    Settings(Settings),
    Reply(Result<Value, String>),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// As `--faults` takes them. Empty if they are off.
    pub faults: String,
    pub seed: u32,
    pub clock_offset_ms: u64,
    pub outage: Option<Outage>,
}

/// The faults of one request.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Decision {
    /// The status to refuse it with: 429 or 503.
    pub overload: Option<u16>,
    /// The indexes of the acks to reject.
    pub repeats: Vec<usize>,
    pub reorders: bool,
    pub delay_ms: Option<u32>,
    pub loses_response: bool,
}

/// A fault that happened.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Event {
    pub fault: Fault,
    /// Empty if the request names no queue.
    pub queue: String,
    pub message: Option<String>,
    pub detail: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Report {
    #[serde(flatten)]
    pub settings: Settings,
    /// Which faults were left out, and why.
    pub note: Option<String>,
    /// Names the faults that were asked for and never happened, and what to do. A test then fails.
    pub missed: Option<String>,
    /// The number of faults since the start.
    pub total: u64,
    /// The latest of them, oldest first.
    pub events: Vec<Event>,
}

type Pending = (Call, oneshot::Sender<Result<Value, String>>);

/// A node's end of the link.
#[derive(Debug)]
pub struct Link {
    calls: mpsc::Sender<Pending>,
    settings: watch::Sender<Settings>,
    /// For [`crate::NodeSettings::clock_offset_us`].
    pub clock_offset_us: Arc<AtomicU64>,
    /// Two advances at once would each count the other's time.
    pub(crate) advancing: tokio::sync::Mutex<()>,
}

impl Link {
    /// Returns once the settings are known, so that a node starts with its clock moved.
    pub async fn connect(socket: std::os::unix::net::UnixStream) -> io::Result<Arc<Self>> {
        socket.set_nonblocking(true)?;
        let (reader, writer) = UnixStream::from_std(socket)?.into_split();
        let (calls, queued) = mpsc::channel(1);
        let link = Arc::new(Self {
            calls,
            settings: watch::Sender::default(),
            clock_offset_us: Arc::default(),
            advancing: tokio::sync::Mutex::default(),
        });
        let mut lines = BufReader::new(reader).lines();
        link.receive(lines.next_line().await?)?;
        tokio::spawn(Arc::clone(&link).run(lines, writer, queued));
        Ok(link)
    }

    /// Makes one call at a time, until the controller is gone.
    async fn run(
        self: Arc<Self>,
        mut lines: Lines<BufReader<OwnedReadHalf>>,
        mut writer: OwnedWriteHalf,
        mut queued: mpsc::Receiver<Pending>,
    ) -> io::Result<()> {
        let mut waiting = None;
        loop {
            tokio::select! {
                Some((call, caller)) = queued.recv(), if waiting.is_none() => {
                    writer.write_all((serde_json::to_string(&call)? + "\n").as_bytes()).await?;
                    waiting = Some(caller);
                }
                line = lines.next_line() => {
                    if let Some(reply) = self.receive(line?)? && let Some(caller) = waiting.take() {
                        let _ = caller.send(reply);
                    }
                }
            }
        }
    }

    /// Applies new settings, or returns a reply.
    fn receive(&self, line: Option<String>) -> io::Result<Option<Result<Value, String>>> {
        match serde_json::from_str(&line.ok_or(io::ErrorKind::UnexpectedEof)?)? {
            Update::Reply(reply) => Ok(Some(reply)),
            Update::Settings(settings) => {
                let offset_us = settings.clock_offset_ms.saturating_mul(1_000);
                self.clock_offset_us.store(offset_us, Ordering::Relaxed);
                self.settings.send_replace(settings);
                Ok(None)
            }
        }
    }

    pub fn settings(&self) -> Settings {
        self.settings.borrow().clone()
    }

    pub fn watch_settings(&self) -> watch::Receiver<Settings> {
        self.settings.subscribe()
    }

    pub fn has_fault(&self, fault: Fault) -> bool {
        self.settings.borrow().faults.contains(fault.name())
    }

    pub fn has_faults(&self) -> bool {
        !self.settings.borrow().faults.is_empty()
    }

    pub async fn call<T: DeserializeOwned>(&self, call: Call) -> Result<T, RequestError> {
        let (caller, reply) = oneshot::channel();
        // If this fails, so does the reply.
        let _ = self.calls.send((call, caller)).await;
        let gone = || {
            RequestError::of(
                ErrorClass::Unavailable,
                ErrorCode::Retry,
                "laneway dev is stopping",
            )
        };
        let invalid = |why| RequestError::of(ErrorClass::Invalid, ErrorCode::BadRequest, why);
        let value = reply.await.map_err(|_| gone())?.map_err(invalid)?;
        serde_json::from_value(value).map_err(|_| gone())
    }
}
