//! Single dead letters of any kind of queue, found by the ids that the console shows.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use laneway_client::Client;
use laneway_client::wire::dead_letters::LetterReplay;
use laneway_client::wire::inspect::Letter;
use laneway_client::wire::queues::Queue;
use serde_json::json;

use super::ListArgs;
use crate::ctl::queues::only_message_queue;
use crate::ctl::shown;
use crate::ctl::table::{Table, masked};
use crate::ctl::terminal::Exit;

/// The broker has no index of message ids, so a search or a listing reads at most this many dead letters.
const LETTERS_READ_MAX: usize = 10_000;

const LANE: &str = "lane";

/// A queue or realm that holds dead letters.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Holder {
    kind: String,
    name: String,
    /// Only those that came from this message queue.
    source: Option<String>,
}

pub(super) struct Found {
    holder: Holder,
    id: String,
}

impl Holder {
    /// The queue's dead-letter queue, or else the queue itself.
    async fn of(client: &Client, queue: Queue) -> Result<Self> {
        let (name, source) = match &queue.redrive {
            Some(policy) => {
                let holder = client.message_queue(&policy.dead_letter_queue).get().await?;
                (holder.name, Some(queue.name))
            }
            None => (queue.name, None),
        };
        let kind = "message".to_owned();
        Ok(Self { kind, name, source })
    }

    /// Those of the queue with this name, or all.
    async fn all(client: &Client, queue: Option<&str>) -> Result<BTreeSet<Self>> {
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

    /// Visits the dead letters, newest first, until `visit` returns false. `read` counts them against the limit.
    async fn scan(
        &self,
        client: &Client,
        read: &mut usize,
        mut visit: impl FnMut(Letter) -> bool,
    ) -> Result<()> {
        let mut cursor = None;
        loop {
            ensure!(
                *read < LETTERS_READ_MAX,
                "stopped after reading {LETTERS_READ_MAX} dead letters: name the queue, and use an id from laneway ctl dlq list"
            );
            let page = client.letters(&self.kind, &self.name, cursor.as_deref()).await?;
            *read += page.messages.len();
            for letter in page.messages {
                if self.source.as_ref().is_none_or(|source| *source == letter.origin) && !visit(letter) {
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
    let (mut found, mut read) = (Vec::new(), 0);
    for holder in Holder::all(client, queue).await? {
        let mut is_unique = false;
        let visit = |letter: Letter| {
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
        holder.scan(client, &mut read, visit).await?;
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

impl Found {
    /// Set for a dead letter of a lane queue.
    pub(super) fn row_id(&self) -> Option<String> {
        self.holder.row_id(&self.id)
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

/// `dlq list`, if its queue is a message queue.
pub(super) async fn list(client: &Client, which: &ListArgs, json: bool) -> Result<Option<String>> {
    let Some(name) = &which.queue else {
        return Ok(None);
    };
    let Some(queue) = only_message_queue(client, name).await? else {
        return Ok(None);
    };
    ensure!(
        [&which.group, &which.lane, &which.since, &which.until]
            .iter()
            .all(|filter| filter.is_none()),
        Exit::Usage("--group, --lane, --since and --until are for lane queues, and this is a message queue")
    );
    let (mut letters, mut seen) = (Vec::new(), 0);
    let end = which.offset + which.limit;
    let visit = |letter| {
        if (which.offset..end).contains(&seen) {
            letters.push(letter);
        }
        seen += 1;
        seen <= end
    };
    Holder::of(client, queue)
        .await?
        .scan(client, &mut 0, visit)
        .await?;
    let more = if seen > end {
        format!("there are more: --offset {end}\n")
    } else {
        String::new()
    };
    shown(json, &json!({"messages": letters}), |_| table(&letters) + &more).map(Some)
}

fn table(letters: &[Letter]) -> String {
    let mut table = Table::new([
        "ID",
        "SOURCE",
        "GROUP",
        "MESSAGE ID",
        "RECEIVES",
        "FAILED AT",
        "REASON",
    ]);
    for letter in letters {
        table.row([
            letter.id.clone(),
            letter.origin.clone(),
            letter.ordering_key.clone().unwrap_or_default(),
            letter.message_id.clone(),
            letter.attempts.to_string(),
            letter.failed_at.clone(),
            letter.error.clone(),
        ]);
    }
    table.to_string()
}
