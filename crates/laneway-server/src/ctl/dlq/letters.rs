//! Single dead letters of any kind of queue, found by the ids that the console shows.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use laneway_client::Client;
use laneway_client::wire::dead_letters::LetterReplay;
use laneway_client::wire::failures::LetterDetails;
use laneway_client::wire::inspect::QueueSummary;
use laneway_client::wire::queues::QueueInfo;
use serde_json::json;

use crate::ctl::facts::{add_facts, add_failures};
use crate::ctl::shown;
use crate::ctl::table::masked;

/// A listing, or a search for an id that the broker cannot look up, reads at most this many dead letters.
const LETTERS_READ_MAX: usize = 10_000;

const LANE: &str = "lane";

/// A queue or realm that holds dead letters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Holder {
    pub(super) kind: String,
    pub(super) name: String,
    /// Only those that came from this message queue.
    source: Option<String>,
}

pub(super) struct Found {
    holder: Holder,
    id: String,
}

impl Holder {
    /// The queue's dead-letter queue, or else the queue itself.
    pub(super) async fn of(client: &Client, queue: QueueInfo) -> Result<Self> {
        let (name, source) = match &queue.redrive {
            Some(policy) => {
                let holder = client.message_queue(&policy.dead_letter_queue).describe().await?;
                (holder.name, Some(queue.name))
            }
            None => (queue.name, None),
        };
        let kind = "message".to_owned();
        Ok(Self { kind, name, source })
    }

    /// The queue or realm itself, if it holds dead letters now.
    pub(super) fn holding(queue: QueueSummary) -> Option<Self> {
        let count = match queue.kind.as_str() {
            "message" if queue.is_dead_letter_queue => queue.load.backlog + queue.load.in_flight,
            "message" => 0,
            _ => queue.load.dead_letters,
        };
        (count > 0).then_some(Self {
            kind: queue.kind,
            name: queue.name,
            source: None,
        })
    }

    /// The dead-letter queue of a message queue, or else as [`Self::holding`].
    pub(super) fn behind(queue: QueueSummary) -> Option<Self> {
        match queue.dead_letter_queue {
            Some(name) => Some(Self {
                kind: queue.kind,
                name,
                source: Some(queue.name),
            }),
            None => Self::holding(queue),
        }
    }

    /// Those of the queue with this name, or all.
    pub(super) async fn all(client: &Client, queue: Option<&str>) -> Result<BTreeSet<Self>> {
        let (mut holders, mut offset) = (BTreeSet::new(), 0);
        loop {
            let page = client.error_groups(offset).await?;
            offset += page.groups.len();
            let is_last = page.groups.is_empty() || offset >= page.total;
            for group in page.groups {
                let is_holder = queue.is_none_or(|queue| queue == group.queue);
                if is_holder || group.kind == "message" && queue == Some(&group.origin) {
                    holders.insert(Self {
                        kind: group.kind,
                        name: group.queue,
                        source: (!is_holder).then_some(group.origin),
                    });
                }
            }
            if is_last {
                return Ok(holders);
            }
        }
    }

    /// Visits the dead letters, newest first, until `visit` returns false. `read` counts them against the
    /// limit.
    pub(super) async fn scan(
        &self,
        client: &Client,
        error_group: Option<&str>,
        read: &mut usize,
        mut visit: impl FnMut(LetterDetails) -> bool,
    ) -> Result<()> {
        let mut cursor = None;
        loop {
            ensure!(
                *read < LETTERS_READ_MAX,
                "stopped after reading {LETTERS_READ_MAX} dead letters: name the queue, and use an id from laneway ctl dlq list"
            );
            let (kind, name, after) = (&self.kind, &self.name, cursor.as_deref());
            let page = match error_group {
                Some(group) => client.letters_of_group(kind, name, group, after).await?,
                None => client.letters_with_failures(kind, name, after).await?,
            };
            *read += page.messages.len();
            for one in page.messages {
                if self
                    .source
                    .as_ref()
                    .is_none_or(|source| *source == one.letter.origin)
                    && !visit(one)
                {
                    return Ok(());
                }
            }
            cursor = page.next_cursor;
            if cursor.is_none() {
                return Ok(());
            }
        }
    }

    /// A lane queue's dead letter has a second id, that of its row: the second half of the first, in decimal.
    fn row_id(&self, id: &str) -> Option<String> {
        let (_, row) = id.split_once('-').filter(|_| self.kind == LANE)?;
        Some(u64::from_str_radix(row, 16).ok()?.to_string())
    }
}

/// The one dead letter that has `id` as its own id, its row's or its message's.
pub(super) async fn find(client: &Client, queue: Option<&str>, id: &str) -> Result<Found> {
    let (mut found, mut read) = (of_message(client, queue, id).await, 0);
    let holders = if found.is_empty() {
        Holder::all(client, queue).await?
    } else {
        BTreeSet::new()
    };
    for holder in holders {
        let mut is_unique = false;
        let visit = |LetterDetails { letter, .. }| {
            is_unique = letter.id.eq_ignore_ascii_case(id.trim());
            if is_unique {
                found.clear();
            }
            if is_unique || letter.message_id == id || holder.row_id(&letter.id).as_deref() == Some(id) {
                let holder = holder.clone();
                found.push(Found {
                    holder,
                    id: letter.id,
                });
            }
            !is_unique
        };
        holder.scan(client, None, &mut read, visit).await?;
        if is_unique {
            break;
        }
    }
    if found.len() > 1 {
        let choices = found
            .iter()
            .take(10)
            .map(|one| format!("{} in {:?}", one.id, one.holder.name));
        let choices = choices.collect::<Vec<_>>().join(", ");
        bail!(
            "{} dead letters have the id {id:?}: choose one, such as {choices}",
            found.len()
        );
    }
    found
        .pop()
        .with_context(|| format!("no dead letter has the id {id:?}: see laneway ctl dlq list"))
}

/// The dead letters of the message whose send returned `id`. After any error the caller searches, which also
/// works for other ids.
async fn of_message(client: &Client, queue: Option<&str>, id: &str) -> Vec<Found> {
    let Ok(message) = client.find_message(id, queue, None).await else {
        return Vec::new();
    };
    let holder = Holder {
        kind: message.kind,
        name: message.queue,
        source: None,
    };
    let ids = message
        .progress
        .into_iter()
        .filter_map(|progress| progress.dead_letter_id);
    ids.map(|id| Found {
        holder: holder.clone(),
        id,
    })
    .collect()
}

impl Found {
    /// Set for a dead letter of a lane queue.
    pub(super) fn row_id(&self) -> Option<String> {
        self.holder.row_id(&self.id)
    }

    pub(super) async fn show(&self, client: &Client, json: bool) -> Result<String> {
        let mut found = None;
        let visit = |one: LetterDetails| {
            found = (one.letter.id == self.id).then_some(one);
            found.is_none()
        };
        self.holder.scan(client, None, &mut 0, visit).await?;
        let found = found.with_context(|| format!("dead letter {} is gone", self.id))?;
        shown(json, &found, |LetterDetails { letter, failures, .. }| {
            let mut text = String::new();
            add_facts(
                &mut text,
                &[
                    ("id", Some(&letter.id)),
                    ("queue", Some(&self.holder.name)),
                    ("failed in", Some(&letter.origin)),
                    ("lane", letter.ordering_key.as_ref()),
                    ("message", Some(&letter.message_id)),
                    ("body", Some(&letter.preview)),
                    ("attempts", Some(&letter.attempts.to_string())),
                    ("reason", Some(&letter.error)),
                ],
            );
            add_failures(&mut text, failures);
            text
        })
    }

    pub(super) async fn replay(
        &self,
        client: &Client,
        payload: Option<String>,
        json: bool,
    ) -> Result<String> {
        let Holder { kind, name, .. } = &self.holder;
        let done = if payload.is_some() {
            let mut edit = LetterReplay::default();
            edit.payload = payload;
            client
                .replay_dead_letter(name, Some(kind), &self.id, &edit)
                .await?;
            1
        } else {
            client.replay_letter(kind, name, &self.id).await?.done
        };
        self.report(done, "replayed", json)
    }

    pub(super) async fn delete(&self, client: &Client, json: bool) -> Result<String> {
        let Holder { kind, name, .. } = &self.holder;
        let done = client.discard_letter(kind, name, &self.id).await?.done;
        self.report(done, "deleted", json)
    }

    fn report(&self, done: u64, verb: &str, json: bool) -> Result<String> {
        let (id, queue) = (&self.id, &self.holder.name);
        ensure!(
            done > 0,
            "dead letter {id} was not {verb}: it is in flight or gone, or its source no longer exists"
        );
        shown(json, &json!({"id": id, "queue": queue, verb: done}), |_| {
            format!("{verb} dead letter {id} of {}\n", masked(queue))
        })
    }
}
