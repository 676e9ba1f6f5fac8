//! One language on one queue in one scenario: its agents, and what they have reported.
//!
//! An agent is a small program that uses only its library's public API.
//! `chaos-tests/clients/libraries/README.md` has the protocol.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use clap::ValueEnum;
use laneway_rig::{Process, WAIT_MAX};
use serde::Deserialize;
use serde_json::{Value, json};

use super::cluster::{Api, without_settings};
use super::{Language, word};

/// The lane of the messages that the driver sends.
pub(super) const LANE: &str = "l0";
pub(super) const GROUP: &str = "g";
const POLL_PAUSE: Duration = Duration::from_millis(200);

/// Long enough for several timeouts and an expired lease on a busy machine.
const PROGRESS_WAIT_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(super) enum Kind {
    Lane,
    Fifo,
    Standard,
}

#[derive(Clone)]
pub(super) struct Agent {
    pub(super) language: Language,
    pub(super) program: PathBuf,
    pub(super) args: Vec<OsString>,
}

/// A line that an agent printed.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Event {
    #[serde(rename = "event")]
    pub(super) name: String,
    pub(super) lane: String,
    pub(super) n: u64,
    pub(super) attempt: u64,
    pub(super) code: String,
    pub(super) retryable: bool,
}

pub(super) struct Subject {
    pub(super) queue: String,
    pub(super) kind: Kind,
    pub(super) api: Api,
    /// The agents' request timeout.
    pub(super) timeout_ms: u32,
    agent: Agent,
    /// The events that were read so far, and their length in the file.
    parsed: Mutex<(Vec<Event>, usize)>,
    /// All agents of the queue append to one file, which so gives the order of events across processes.
    log: PathBuf,
}

impl Subject {
    pub(super) fn new(scenario: &str, agent: &Agent, kind: Kind, api: &Api, folder: &Path) -> Self {
        let queue = format!("{scenario}-{}-{}", word(&agent.language), word(&kind));
        Self {
            log: folder.join(format!("{queue}.log")),
            queue,
            kind,
            api: api.clone(),
            // A receive that times out strands its messages for a whole lease, so a slow node must not cause
            // that.
            timeout_ms: 60_000,
            agent: agent.clone(),
            parsed: Mutex::default(),
        }
    }

    /// Creates the queue. A message becomes a dead letter when it has failed `attempts` times.
    pub(super) fn create(&self, attempts: u32) -> Result<()> {
        if self.kind == Kind::Lane {
            let body = json!({ "queue": self.queue, "options": { "retryLimit": attempts - 1 } });
            return self.api.post("/api/v1/configure", &body).map(drop);
        }
        let (kind, dead) = (word(&self.kind), format!("{}-dead", self.queue));
        self.api
            .post("/v1/queues", &json!({ "name": dead, "type": kind }))?;
        let redrive = json!({ "deadLetterQueue": format!("name:{dead}"), "maxReceiveCount": attempts });
        let body = json!({ "name": self.queue, "type": kind, "redrive": redrive });
        self.api.post("/v1/queues", &body).map(drop)
    }

    /// Creates the queue with no control, not even a limit on a message queue's attempts.
    pub(super) fn create_plain(&self) -> Result<()> {
        if self.kind == Kind::Lane {
            return self.create(1000);
        }
        let body = json!({ "name": self.queue, "type": word(&self.kind) });
        self.api.post("/v1/queues", &body).map(drop)
    }

    /// Sends one message for each payload to its `lane` or else [`LANE`], numbered from `first`.
    pub(super) fn send(&self, first: u64, payloads: &[Value]) -> Result<()> {
        let items = (first..).zip(payloads).map(|(n, payload)| {
            let mut payload = payload.clone();
            let lane = payload["lane"].as_str().unwrap_or(LANE).to_owned();
            payload["lane"] = lane.as_str().into();
            payload["n"] = n.into();
            match self.kind {
                Kind::Lane => json!({
                    "queue": self.queue, "partition": lane, "transactionId": n.to_string(), "payload": payload
                }),
                Kind::Fifo => json!({ "body": payload.to_string(), "groupId": lane }),
                Kind::Standard => json!({ "body": payload.to_string(), "priority": payload["priority"] }),
            }
        });
        let items: Vec<Value> = items.collect();
        let (path, body) = match self.kind {
            Kind::Lane => ("/api/v1/push".to_owned(), json!({ "items": items })),
            _ => (
                format!("/v1/queues/{}/messages", self.queue),
                json!({ "messages": items }),
            ),
        };
        self.api.post(&path, &body).map(drop)
    }

    /// Leases a message as another worker would. Returns whether there was one.
    pub(super) fn steal(&self) -> Result<bool> {
        let queue = &self.queue;
        let response = match self.kind {
            Kind::Lane => {
                let path = format!("/api/v1/pop/queue/{queue}?consumerGroup={GROUP}&wait=true&timeout=1000");
                self.api.get(&path)?
            }
            _ => self
                .api
                .post(&format!("/v1/queues/{queue}/receive"), &json!({ "waitTime": 1 }))?,
        };
        Ok(response["messages"].get(0).is_some())
    }

    /// The number and error of each dead letter.
    pub(super) fn dead_letters(&self) -> Result<BTreeMap<u64, String>> {
        self.dead_letter_field("error")
    }

    /// The number of each dead letter, and one of its fields.
    pub(super) fn dead_letter_field<T: serde::de::DeserializeOwned>(
        &self,
        field: &str,
    ) -> Result<BTreeMap<u64, T>> {
        let query = match self.kind {
            Kind::Lane => format!("kind=lane&queue={}", self.queue),
            _ => format!("kind=message&queue={}-dead", self.queue),
        };
        let page = self.api.get(&format!("/v1/dead-letters/messages?{query}"))?;
        let parse = |letter: &Value| {
            let payload: Value = serde_json::from_str(letter["preview"].as_str()?).ok()?;
            Some((payload["n"].as_u64()?, T::deserialize(&letter[field]).ok()?))
        };
        let letters = page["messages"]
            .as_array()
            .and_then(|all| all.iter().map(parse).collect());
        letters.with_context(|| format!("unexpected dead letters: {page}"))
    }

    pub(super) fn producer(&self, token: &str, lanes: u64, count: u64, pause_ms: u32) -> Result<Process> {
        let job = json!({ "role": "produce", "lanes": lanes, "count": count, "pauseMs": pause_ms });
        self.spawn(token, job)
    }

    pub(super) fn worker(&self, token: &str, concurrency: u32, lease_seconds: u32) -> Result<Process> {
        self.worker_with(
            token,
            json!({ "concurrency": concurrency, "leaseSeconds": lease_seconds }),
        )
    }

    pub(super) fn worker_with(&self, token: &str, mut options: Value) -> Result<Process> {
        options["role"] = "work".into();
        options["group"] = GROUP.into();
        self.spawn(token, options)
    }

    /// An agent in one of the roles that need more than sending and receiving.
    pub(super) fn administrator(&self, role: &str) -> Result<Process> {
        self.spawn(&self.api.token, json!({ "role": role, "group": GROUP }))
    }

    pub(super) fn spawn(&self, token: &str, mut job: Value) -> Result<Process> {
        job["kind"] = word(&self.kind).into();
        job["queue"] = self.queue.clone().into();
        job["timeoutMs"] = self.timeout_ms.into();
        let mut command = without_settings(&self.agent.program);
        command.args(&self.agent.args).arg(job.to_string());
        command.env("LANEWAY_URL", self.api.urls.join(","));
        Process::spawn(command.env("LANEWAY_TOKEN", token), &self.log)
    }

    pub(super) fn events(&self) -> Result<Vec<Event>> {
        let text = fs::read_to_string(self.log.with_extension("out"))?;
        let (events, length) = &mut *self.parsed.lock().expect("steps do not panic");
        for line in text[*length..]
            .split_inclusive('\n')
            .filter(|line| line.ends_with('\n'))
        {
            events.push(serde_json::from_str(line).with_context(|| format!("unexpected line: {line}"))?);
            *length += line.len();
        }
        Ok(events.clone())
    }

    /// The message numbers of the events with this name, in order.
    pub(super) fn numbers(&self, name: &str) -> Result<Vec<u64>> {
        let events = self.events()?.into_iter();
        Ok(events
            .filter(|event| event.name == name)
            .map(|event| event.n)
            .collect())
    }

    /// The lanes and numbers of the events with this name.
    pub(super) fn messages(&self, name: &str) -> Result<BTreeSet<(String, u64)>> {
        let events = self.events()?.into_iter().filter(|event| event.name == name);
        Ok(events.map(|event| (event.lane, event.n)).collect())
    }

    /// Fails unless the events with this name are about these messages. Only a standard queue may change
    /// their order.
    pub(super) fn expect(&self, name: &str, expected: &[u64]) -> Result<()> {
        let mut found = self.numbers(name)?;
        if self.kind == Kind::Standard {
            found.sort_unstable();
        }
        ensure!(
            found == expected,
            "expected {name} of {expected:?}, got {found:?}"
        );
        Ok(())
    }

    /// Polls until `is_reached`. Fails as soon as an agent reports an error.
    pub(super) fn wait(&self, what: &str, mut is_reached: impl FnMut() -> Result<bool>) -> Result<()> {
        let started = Instant::now();
        while !is_reached()? {
            if let Some(error) = self.events()?.iter().find(|event| event.name == "error") {
                bail!("an agent ended with {} before {what}", error.code);
            }
            ensure!(
                started.elapsed() < PROGRESS_WAIT_MAX,
                "timed out waiting for {what}"
            );
            std::thread::sleep(POLL_PAUSE);
        }
        Ok(())
    }

    pub(super) fn wait_for_event(&self, name: &str, n: u64) -> Result<()> {
        self.wait(&format!("{name} of {n}"), || Ok(self.numbers(name)?.contains(&n)))
    }

    /// How many messages the broker has handed out and not seen settled.
    pub(super) fn in_flight(&self) -> Result<Option<u64>> {
        let queue = &self.queue;
        Ok(match self.kind {
            Kind::Lane => {
                let path = format!("/api/v1/resources/queues/{queue}/depth?group={GROUP}");
                self.api.get(&path)?["processing"].as_u64()
            }
            _ => self.api.get(&format!("/v1/queues/{queue}"))?["approximate"]["inFlight"].as_u64(),
        })
    }

    /// Waits until the broker has no unsettled message.
    pub(super) fn wait_until_drained(&self) -> Result<()> {
        let queue = &self.queue;
        let (path, counts): (String, &[&str]) = match self.kind {
            Kind::Lane => (
                format!("/api/v1/resources/queues/{queue}/depth?group={GROUP}"),
                &["/pending", "/processing"],
            ),
            _ => (
                format!("/v1/queues/{queue}"),
                &[
                    "/approximate/visible",
                    "/approximate/inFlight",
                    "/approximate/delayed",
                ],
            ),
        };
        self.wait("the queue to drain", || {
            let depth = self.api.get(&path)?;
            Ok(counts.iter().all(|count| depth.pointer(count) == Some(&json!(0))))
        })
    }
}

pub(super) fn expect_exit(agent: &mut Process, code: i32) -> Result<()> {
    let status = agent
        .wait_for_exit(WAIT_MAX)?
        .context("the agent does not exit")?;
    ensure!(
        status.code() == Some(code),
        "the agent ended with {status}:\n{}",
        agent.log.tail()
    );
    Ok(())
}

/// Runs `step` for all subjects at once. The error names each queue that failed.
pub(super) fn in_parallel<T: Send>(
    subjects: &[Subject],
    step: impl Fn(&Subject) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    std::thread::scope(|scope| {
        let step = &step;
        let threads: Vec<_> = subjects
            .iter()
            .map(|subject| scope.spawn(move || step(subject)))
            .collect();
        let (mut values, mut errors) = (Vec::new(), Vec::new());
        for (subject, thread) in subjects.iter().zip(threads) {
            match thread.join().expect("steps do not panic") {
                Ok(value) => values.push(value),
                Err(error) => errors.push(format!("  {}: {error:#}", subject.queue)),
            }
        }
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        Ok(values)
    })
}
