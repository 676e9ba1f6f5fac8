//! A model of one standard queue with the defaults for jobs.

use std::cell::RefCell;
use std::time::Duration;

use laneway_wire::failover::{JOB_ATTEMPTS_HEADER, LOST_RECEIVES_HEADER, RECEIVE_ID_HEADER};
use reqwest::header::HeaderMap;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::application::{Limit, Plan};
use super::network::Fault;
use super::rules::History;
use super::seconds;

pub(super) const TICK: Duration = Duration::from_millis(500);
pub(super) const QUEUE_ATTEMPTS: u32 = 10;
const START_RETURNS_MAX: u32 = 5;

thread_local! {
    static BROKER: RefCell<Broker> = RefCell::default();
}

pub(super) fn with_broker<T>(action: impl FnOnce(&mut Broker) -> T) -> T {
    BROKER.with_borrow_mut(action)
}

/// The deliveries that a request settles or renews.
pub(super) fn items(body: &Value) -> &[Value] {
    let list = ["receipts", "ack", "results"]
        .into_iter()
        .find_map(|field| body[field].as_array());
    list.map_or(&[], Vec::as_slice)
}

fn place(number: &Value) -> usize {
    usize::try_from(number.as_u64().unwrap()).unwrap()
}

#[derive(Default)]
pub(super) struct Broker {
    pub(super) jobs: Vec<Job>,
    pub(super) fault: Option<Fault>,
    pub(super) backoff_seconds_max: u64,
    pub(super) running_max: usize,
    pub(super) leased_max: usize,
    /// The last part of each request's path.
    pub(super) requests: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) enum State {
    #[default]
    Unsent,
    ReadyAt(Instant),
    LeasedUntil(Instant),
    Succeeded,
    Dead,
    Cancelled,
}

#[derive(Debug, Default)]
pub(super) struct Job {
    pub(super) plan: Plan,
    pub(super) state: State,
    pub(super) attempts: u32,
    pub(super) deliveries: u32,
    pub(super) expiries: u32,
    pub(super) unknown_nacks: u32,
    pub(super) is_unconfirmed: bool,
    pub(super) progress: Value,
    pub(super) memos: Vec<Value>,
    output: Vec<Value>,
    /// The place of the latest delivery's first output.
    first_place: usize,
    /// What the worker asked for in its last nack.
    pub(super) nack_delay: Option<u64>,
    /// The releases that said that it had started.
    pub(super) interruptions: u32,
    pub(super) history: History,
    receipt: String,
    receive_id: String,
    start_returns: u32,
}

impl Broker {
    pub(super) fn describe(&self) -> Value {
        json!({
            "id": "q", "name": "q", "type": "standard", "visibilityTimeout": 30, "retention": 60, "delay": 0,
            "maxMessageBytes": 1024, "contentBasedDeduplication": false, "dedupScope": "queue",
            "paused": false, "createdAt": "", "updatedAt": "",
            "redrive": {"deadLetterQueue": "dead", "maxReceiveCount": QUEUE_ATTEMPTS},
            "retry": {"delay": 1, "backoff": "exponential", "maxDelay": self.backoff_seconds_max},
        })
    }

    pub(super) fn tick(&mut self) {
        let now = Instant::now();
        for job in &mut self.jobs {
            job.check_delay(self.fault, now);
            match &mut job.state {
                State::LeasedUntil(end) if self.fault == Some(Fault::NoQuorum) => *end += TICK,
                State::LeasedUntil(end) if *end <= now => job.expire(),
                _ => {}
            }
        }
    }

    pub(super) fn has_ready_job(&self) -> bool {
        let now = Instant::now();
        self.jobs.iter().any(|job| job.is_ready(now))
    }

    pub(super) fn receive(&mut self, body: &Value, headers: &HeaderMap) -> Value {
        let header = |name| headers.get(name).map_or("", |value| value.to_str().unwrap());
        let acks = self.settle_all("ack", items(body));
        for job in &mut self.jobs {
            if job.is_leased() && header(LOST_RECEIVES_HEADER).contains(&job.receive_id) {
                job.release(0);
            }
        }
        let count = |field| usize::try_from(body[field].as_u64().unwrap_or(0)).unwrap();
        let now = Instant::now();
        let ready = self
            .jobs
            .iter_mut()
            .enumerate()
            .filter(|(_, job)| job.is_ready(now));
        let mut jobs: Vec<_> = ready.take(count("maxMessages")).collect();
        let declared = header(JOB_ATTEMPTS_HEADER);
        let may_wait = jobs
            .iter()
            .all(|(_, job)| job.attempts == 0 && !job.plan.is_unique && job.known_limit(declared) >= 5);
        if !may_wait {
            jobs.truncate(count("maxMessages") - count("prefetch"));
        }
        let mut messages = Vec::new();
        for (index, job) in jobs {
            job.receive_id = header(RECEIVE_ID_HEADER).to_owned();
            job.renew(body);
            messages.push(job.deliver(index, declared));
        }
        self.leased_max = self
            .leased_max
            .max(self.jobs.iter().filter(|job| job.is_leased()).count());
        let hints = json!({"mayPrefetch": false, "needsBackoff": false, "mayPrefetchJobs": may_wait});
        json!({"messages": messages, "acks": acks, "hints": hints})
    }

    pub(super) fn settle_all(&mut self, verb: &str, items: &[Value]) -> Vec<Value> {
        let settle = |item: &Value| {
            let receipt = item.get("receipt").unwrap_or(item);
            let Some(job) = self.leased(receipt) else {
                let error = json!({"code": "receipt_expired", "message": "", "retryable": false});
                return json!({"receipt": receipt, "ok": false, "error": error});
            };
            match verb {
                "start" => job.is_unconfirmed = false,
                "append" => job.append(item),
                "visibility" => job.renew(item),
                _ => job.settle(verb, item),
            }
            json!({"receipt": receipt, "ok": true})
        };
        items.iter().map(settle).collect()
    }

    pub(super) fn ended(&mut self, receipts: &[Value]) -> Vec<Value> {
        let ended = receipts.iter().filter(|receipt| self.leased(receipt).is_none());
        ended.cloned().collect()
    }

    pub(super) fn leased(&mut self, receipt: &Value) -> Option<&mut Job> {
        self.jobs
            .iter_mut()
            .find(|job| job.is_leased() && *receipt == job.receipt)
    }
}

impl Job {
    pub(super) fn send(plan: Plan) -> Self {
        Self {
            plan,
            state: State::ReadyAt(Instant::now() + plan.sent_at),
            ..Self::default()
        }
    }

    pub(super) fn is_leased(&self) -> bool {
        matches!(self.state, State::LeasedUntil(_))
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.state, State::Succeeded | State::Dead | State::Cancelled)
    }

    fn is_ready(&self, now: Instant) -> bool {
        matches!(self.state, State::ReadyAt(time) if time <= now)
    }

    fn sent_limit(&self) -> Option<u32> {
        match self.plan.limit {
            Limit::Sent(limit) => Some(limit),
            Limit::Queue | Limit::DeclaredOne => None,
        }
    }

    fn known_limit(&self, declared: &str) -> u32 {
        let name = self.plan.name();
        let declared = declared
            .split('&')
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('=')?.parse().ok());
        self.sent_limit().or(declared).unwrap_or(QUEUE_ATTEMPTS)
    }

    fn deliver(&mut self, index: usize, declared: &str) -> Value {
        let name = self.plan.name();
        self.attempts += 1;
        self.deliveries += 1;
        self.receipt = format!("{index}.{}", self.deliveries);
        self.is_unconfirmed = self.attempts >= self.known_limit(declared);
        self.first_place = self.output.len();
        self.on_delivery();
        json!({
            "messageId": index.to_string(), "body": index.to_string(), "attributes": {"job": name},
            "receipt": self.receipt, "receiveCount": self.attempts, "seq": index,
            "groupId": self.plan.has_group.then_some("g"),
            "sentAt": "", "firstReceivedAt": "", "visibleAt": "",
            "job": {
                "id": "", "maxAttempts": self.sent_limit(), "confirmStart": self.is_unconfirmed,
                "expiries": self.expiries.min(4), "unique": self.plan.is_unique,
                "outputs": self.output.len(), "memos": self.memos.len(),
                "unstarted": self.sent_limit().is_none().then_some(self.unknown_nacks),
            },
        })
    }

    /// A repeat must be unchanged.
    fn append(&mut self, item: &Value) {
        let (stored, added) = match item["output"].as_array() {
            Some(output) => (&mut self.output, output),
            None => (&mut self.memos, item["memos"].as_array().unwrap()),
        };
        let at = place(&item["at"]);
        assert!(at == stored.len() || stored[at..] == added[..], "{item}");
        stored.splice(at.., added.iter().cloned());
    }

    /// What a follower shows.
    pub(super) fn shown(&self) -> Vec<&Value> {
        let mut shown = Vec::new();
        for entry in &self.output[self.first_place..] {
            shown.extend(entry.get("value"));
            for span in entry["repeat"].as_array().into_iter().flatten() {
                let earlier = &self.output[place(&span[0])..place(&span[1])];
                shown.extend(earlier.iter().map(|entry| &entry["value"]));
            }
        }
        shown
    }

    fn renew(&mut self, item: &Value) {
        self.state =
            State::LeasedUntil(Instant::now() + seconds(item["visibilityTimeout"].as_u64().unwrap()));
        if !item["progress"].is_null() {
            self.progress = item["progress"].clone();
        }
    }

    fn settle(&mut self, verb: &str, item: &Value) {
        self.on_outcome(verb, item);
        let delay = item["delay"].as_u64();
        self.interruptions += u32::from(item["interrupted"] == true);
        match verb {
            "ack" => self.state = State::Succeeded,
            "release" | "sleep" => self.release(delay.unwrap_or(0)),
            "dead-letter" => self.state = State::Dead,
            "nack" => {
                self.nack_delay = delay;
                self.expiries = 0;
                let is_unknown = item["error"].as_str().unwrap().starts_with("unknown job \"");
                assert!(
                    item["reason"].is_null() || item["reason"] == "unknownJob",
                    "{item}"
                );
                self.unknown_nacks += u32::from(is_unknown);
                let delay = delay.unwrap_or(if is_unknown { 1 << self.unknown_nacks } else { 1 });
                if is_unknown && self.sent_limit().is_some() && self.unknown_nacks < QUEUE_ATTEMPTS {
                    self.release(delay);
                } else {
                    self.fail(delay);
                }
            }
            _ => panic!("the model lacks {verb}"),
        }
    }

    fn expire(&mut self) {
        self.on_expiry();
        if self.is_unconfirmed && self.start_returns < START_RETURNS_MAX {
            self.start_returns += 1;
            self.release(0);
        } else {
            self.expiries += 1;
            self.fail(1);
        }
    }

    fn release(&mut self, delay: u64) {
        self.attempts -= 1;
        self.state = State::ReadyAt(Instant::now() + seconds(delay));
    }

    fn fail(&mut self, delay: u64) {
        self.state = if self.attempts < self.sent_limit().unwrap_or(QUEUE_ATTEMPTS) {
            State::ReadyAt(Instant::now() + seconds(delay))
        } else {
            State::Dead
        };
    }
}
