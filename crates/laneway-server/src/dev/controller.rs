//! Decides the faults of all nodes of `laneway dev`, lists those that happened, and owns the clock's offset.
//! It runs in the parent process, with a thread for each node's link.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use laneway_node::dev::{Call, Event, Fault, Report, Settings, Update};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::broadcast;

use super::clock::Offset;
use super::faults::{Dice, Faults};
use super::say;

/// How long a frozen node stays stopped. The others elect new leaders meanwhile.
pub(super) const FREEZE: Duration = Duration::from_secs(3);

/// How long all nodes run before the next ones are killed or frozen.
const CALM: Duration = Duration::from_secs(3);

const EVENTS_MAX: usize = 1_000;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Controller(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    dice: Dice,
    offset: Offset,
    nodes: usize,
    links: BTreeMap<u16, UnixStream>,
    serving: BTreeSet<u16>,
    /// No node is killed or frozen before this time.
    calm_until: Option<Instant>,
    outages: broadcast::Sender<(u16, Fault)>,
    events: VecDeque<Event>,
    total: u64,
}

impl Controller {
    /// `dirs` are the data directories of the nodes. Changes nothing in them.
    pub(crate) fn new(faults: Option<&str>, seed: Option<u32>, dirs: Vec<PathBuf>) -> Result<Self> {
        let faults = Faults::parse(faults.unwrap_or_default(), dirs.len()).map_err(|why| anyhow!(why))?;
        let random = u32::try_from(RandomState::new().hash_one(()) % 1_000_000)?;
        Ok(Self(Arc::new(Mutex::new(State {
            dice: Dice::new(faults, seed.unwrap_or(random)),
            nodes: dirs.len(),
            offset: Offset::load(dirs)?,
            links: BTreeMap::new(),
            serving: BTreeSet::new(),
            calm_until: None,
            outages: broadcast::Sender::new(16),
            events: VecDeque::new(),
            total: 0,
        }))))
    }

    /// Says what differs from a plain broker.
    pub(crate) fn announce(&self) {
        let Report { settings, note, .. } = self.0.lock().report();
        if !settings.faults.is_empty() {
            say(format_args!(
                "faults are on: --faults {} --seed {}",
                settings.faults, settings.seed
            ));
        }
        note.into_iter().for_each(say);
        if settings.clock_offset_ms > 0 {
            say(super::clock::describe(settings.clock_offset_ms));
        }
    }

    /// The nodes to kill or freeze.
    pub(super) fn outages(&self) -> broadcast::Receiver<(u16, Fault)> {
        self.0.lock().outages.subscribe()
    }

    /// Returns the node's end of a new link.
    pub(crate) fn connect(&self, node: u16) -> io::Result<UnixStream> {
        let (own, nodes_end) = UnixStream::pair()?;
        let mut state = self.0.lock();
        // A node that is new, or was emptied, must be marked like the others.
        state.offset.save_for(node)?;
        send(&own, &Update::Settings(state.settings()));
        state.links.insert(node, own.try_clone()?);
        state.serving.remove(&node);
        let controller = self.clone();
        std::thread::Builder::new().spawn(move || controller.serve(node, &own))?;
        Ok(nodes_end)
    }

    fn serve(&self, node: u16, link: &UnixStream) {
        let lines = BufReader::new(link).lines();
        for call in lines.map_while(|line| serde_json::from_str(&line.ok()?).ok()) {
            let mut state = self.0.lock();
            let reply = state.handle(node, call);
            send(link, &Update::Reply(reply));
        }
        self.0.lock().serving.remove(&node);
    }
}

/// An error means that the node has ended. It gets the settings again when it starts.
fn send(mut link: &UnixStream, update: &Update) {
    let _ = link.write_all(format!("{}\n", json!(update)).as_bytes());
}

impl State {
    fn handle(&mut self, node: u16, call: Call) -> Result<Value, String> {
        match call {
            Call::Serving => {
                self.serving.insert(node);
                self.calm_until = self.calm_until.map(|until| until.max(Instant::now() + CALM));
            }
            Call::Decide { queue, kind, acks } => {
                let (decision, outage) = self.dice.decide(&queue, kind, &acks);
                if let Some((fault, number)) = outage {
                    self.begin_outage(fault, number as usize, queue);
                }
                return Ok(json!(decision));
            }
            Call::DecideLoss { queue, messages } => return Ok(json!(self.dice.loses(&queue, &messages))),
            Call::Record(event) => self.record(event),
            Call::Report => return Ok(json!(self.report())),
            Call::SetFaults { faults, seed } => {
                self.dice = Dice::new(
                    Faults::parse(&faults, self.nodes)?,
                    seed.unwrap_or(self.dice.seed),
                );
                self.publish();
                return Ok(json!(self.report()));
            }
            Call::Advance { ms } => {
                self.offset.advance(ms)?;
                self.publish();
            }
        }
        Ok(Value::Null)
    }

    /// Kills or freezes a minority, unless the cluster is still recovering from the last time.
    fn begin_outage(&mut self, fault: Fault, number: usize, queue: String) {
        if self.serving.len() < self.nodes || self.calm_until > Some(Instant::now()) {
            return;
        }
        self.calm_until = Some(Instant::now() + FREEZE + CALM);
        let count = 1 + number / self.nodes % ((self.nodes - 1) / 2);
        let victims = self.serving.iter().cycle().skip(number % self.nodes).take(count);
        for node in victims.copied().collect::<Vec<_>>() {
            let _ = self.outages.send((node, fault));
            let detail = match fault {
                Fault::Kill => format!("node {node} was killed"),
                _ => format!("node {node} was paused for {} s", FREEZE.as_secs()),
            };
            say(format_args!(
                "fault {}: {detail}, at a request on queue {queue:?}",
                fault.name()
            ));
            self.record(Event {
                fault,
                queue: queue.clone(),
                message: None,
                detail,
            });
        }
    }

    fn record(&mut self, event: Event) {
        if self.events.len() == EVENTS_MAX {
            self.events.pop_front();
        }
        self.events.push_back(event);
        self.total += 1;
    }

    fn publish(&self) {
        let update = Update::Settings(self.settings());
        self.links.values().for_each(|link| send(link, &update));
    }

    fn settings(&self) -> Settings {
        Settings {
            faults: self.dice.faults.to_string(),
            seed: self.dice.seed,
            clock_offset_ms: self.offset.ms(),
        }
    }

    fn report(&self) -> Report {
        Report {
            settings: self.settings(),
            note: self.dice.faults.note.clone(),
            total: self.total,
            events: self.events.iter().cloned().collect(),
        }
    }
}
