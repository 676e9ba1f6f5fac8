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
use laneway_node::dev::{Call, Event, Fault, Outage, Report, Settings, Update};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::broadcast;

use super::clock::Offset;
use super::expected::Expected;
use super::faults::{Dice, Faults};
use super::say;

/// How long a frozen node stays stopped. The others elect new leaders meanwhile.
const FREEZE: Duration = Duration::from_secs(3);

/// How long all nodes run before the next ones are killed or frozen.
const CALM: Duration = Duration::from_secs(3);

const EVENTS_MAX: usize = 1_000;

/// What the keeper of a node is to do with its process.
#[derive(Clone, Copy, Debug)]
pub(super) enum Order {
    /// With `is_held`, it is not started again before [`Self::Resume`].
    Kill {
        is_held: bool,
    },
    /// Until that time, or until [`Self::Resume`].
    Freeze {
        until: Option<Instant>,
    },
    Resume,
}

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
    /// The end of the last random freeze.
    frozen_until: Option<Instant>,
    /// The outage that a test has asked for, and whether it has taken effect.
    outage: Option<(Outage, bool)>,
    orders: broadcast::Sender<(u16, Order)>,
    expected: Expected,
    events: VecDeque<Event>,
    total: u64,
}

impl Controller {
    /// `dirs` are the data directories of the nodes. Changes nothing in them.
    pub(crate) fn new(faults: Option<&str>, seed: Option<u32>, dirs: Vec<PathBuf>) -> Result<Self> {
        let faults = Faults::parse(faults.unwrap_or_default(), dirs.len()).map_err(|why| anyhow!(why))?;
        let random = u32::try_from(RandomState::new().hash_one(()) % 1_000_000)?;
        let mut expected = Expected::default();
        expected.add(&faults);
        Ok(Self(Arc::new(Mutex::new(State {
            dice: Dice::new(faults, seed.unwrap_or(random)),
            nodes: dirs.len(),
            offset: Offset::load(dirs)?,
            links: BTreeMap::new(),
            serving: BTreeSet::new(),
            calm_until: None,
            frozen_until: None,
            outage: None,
            orders: broadcast::Sender::new(16),
            expected,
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

    /// The orders for the keepers, each with its node.
    pub(super) fn orders(&self) -> broadcast::Receiver<(u16, Order)> {
        self.0.lock().orders.subscribe()
    }

    /// Notes that a node's process has ended or was frozen.
    pub(super) fn confirm(&self, fault: Fault, node: u16) {
        let mut state = self.0.lock();
        if fault == Fault::Kill {
            state.serving.remove(&node);
        }
        state.confirm(Outage { fault, node });
    }

    pub(super) fn end_outage(&self) {
        self.0.lock().end_outage();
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
                    self.begin_random_outage(fault, number as usize, queue);
                }
                return Ok(json!(decision));
            }
            Call::DecideLoss { queue, messages } => return Ok(json!(self.dice.loses(&queue, &messages))),
            Call::Record(event) => self.record(event),
            Call::Report => return Ok(json!(self.report())),
            Call::SetFaults { faults, seed } => {
                let faults = Faults::parse(&faults, self.nodes)?;
                self.expected.add(&faults);
                self.dice = Dice::new(faults, seed.unwrap_or(self.dice.seed));
                self.publish();
                return Ok(json!(self.report()));
            }
            Call::Advance { ms } => {
                self.offset.advance(ms)?;
                self.publish();
            }
            Call::ChooseNode => return Ok(json!(self.choose_node(node)?)),
            Call::BeginOutage(outage) => {
                let may_begin = self.choose_node(node)?.is_some();
                if may_begin {
                    self.begin_outage(outage);
                }
                return Ok(json!(may_begin));
            }
            Call::IsCutOff => self.confirm(Outage {
                fault: Fault::CutOff,
                node,
            }),
            Call::HasOutageBegun => return Ok(json!(self.outage.is_none_or(|(_, has_begun)| has_begun))),
            Call::EndOutage => {
                self.end_outage();
                return Ok(json!(self.are_all_running()));
            }
        }
        Ok(Value::Null)
    }

    fn are_all_running(&self) -> bool {
        self.serving.len() == self.nodes && self.frozen_until <= Some(Instant::now())
    }

    /// Also holds off random outages, which together with the chosen one could take the majority.
    fn choose_node(&mut self, caller: u16) -> Result<Option<u16>, String> {
        if self.nodes < 3 {
            return Err("a fault of the leader needs laneway dev --nodes 3 or more".to_owned());
        }
        if let Some((Outage { fault, node }, _)) = self.outage {
            return Err(format!(
                "node {node} still has the fault {}: heal it first",
                fault.name()
            ));
        }
        self.stay_calm();
        // Never the first node, through which tests and `ctl` control the others.
        let other = self.serving.iter().copied().rfind(|node| *node != caller);
        Ok(other.filter(|_| self.are_all_running()))
    }

    fn stay_calm(&mut self) {
        self.calm_until = self.calm_until.max(Some(Instant::now() + CALM));
    }

    fn begin_outage(&mut self, outage: Outage) {
        self.outage = Some((outage, false));
        self.publish();
        let order = match outage.fault {
            Fault::Kill => Order::Kill { is_held: true },
            Fault::Freeze => Order::Freeze { until: None },
            // The node cuts itself off when it gets the settings.
            _ => return,
        };
        let _ = self.orders.send((outage.node, order));
    }

    fn confirm(&mut self, outage: Outage) {
        if self.outage != Some((outage, false)) {
            return;
        }
        self.outage = Some((outage, true));
        let Outage { fault, node } = outage;
        let detail = format!("node {node} got it on request, as the leader");
        say(format_args!("fault {}: {detail}", fault.name()));
        self.record(Event {
            fault,
            queue: String::new(),
            message: None,
            detail,
        });
    }

    fn end_outage(&mut self) {
        if let Some((Outage { fault, node }, _)) = self.outage.take() {
            say(format_args!("fault {}: node {node} is healed", fault.name()));
            let _ = self.orders.send((node, Order::Resume));
            self.stay_calm();
            self.publish();
        }
    }

    /// Kills or freezes a minority, unless the cluster is still recovering from the last time.
    fn begin_random_outage(&mut self, fault: Fault, number: usize, queue: String) {
        let now = Instant::now();
        if self.outage.is_some() || !self.are_all_running() || self.calm_until > Some(now) {
            return;
        }
        self.calm_until = Some(now + FREEZE + CALM);
        self.frozen_until = (fault == Fault::Freeze).then_some(now + FREEZE);
        let count = 1 + number / self.nodes % ((self.nodes - 1) / 2);
        let victims = self.serving.iter().cycle().skip(number % self.nodes).take(count);
        for node in victims.copied().collect::<Vec<_>>() {
            let (order, detail) = if fault == Fault::Kill {
                self.serving.remove(&node);
                (Order::Kill { is_held: false }, format!("node {node} was killed"))
            } else {
                let detail = format!("node {node} was paused for {} s", FREEZE.as_secs());
                (
                    Order::Freeze {
                        until: self.frozen_until,
                    },
                    detail,
                )
            };
            let _ = self.orders.send((node, order));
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
        self.dice.note(event.fault);
        self.expected.note(event.fault);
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
            outage: self.outage.map(|(outage, _)| outage),
        }
    }

    fn report(&self) -> Report {
        Report {
            settings: self.settings(),
            note: self.dice.faults.note.clone(),
            missed: self.expected.missed(),
            total: self.total,
            events: self.events.iter().cloned().collect(),
        }
    }
}
