//! Gets, puts, conditional puts and deletes of a few keys must be linearizable.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::json;
use tokio::time::sleep;

use super::Run;
use crate::harness::client::Outcome;
use crate::stats::say;

const KEYS: usize = 4;
const CLIENTS: usize = 6;

/// A version and a value. No value is written twice.
type Entry = (u64, u64);
const MISSING: Entry = (0, 0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Get,
    /// A value, and the expected version.
    Put(u64, Option<u64>),
    Delete,
}

#[derive(Clone, Copy, Debug)]
struct Operation {
    request: Request,
    start: Instant,
    /// `None` if the outcome is unknown.
    end: Option<Instant>,
    applied: bool,
    /// The entry that an applied put wrote. Every other operation reports the entry that it found.
    entry: Entry,
}

pub(super) async fn run(run: &Run) -> Result<()> {
    let operations = try_join_all((0..CLIENTS).map(|_| client(run))).await?.concat();
    for key in 0..KEYS {
        let history = operations.iter().filter(|(other, _)| *other == key);
        check(history.map(|(_, operation)| *operation).collect()).with_context(|| format!("key {key}"))?;
    }
    let unknown = operations
        .iter()
        .filter(|(_, operation)| operation.end.is_none())
        .count();
    say(format_args!(
        "PASS KV: {} operations are linearizable, {unknown} with an unknown outcome",
        operations.len()
    ));
    Ok(())
}

async fn client(run: &Run) -> Result<Vec<(usize, Operation)>> {
    let (mut client, mut versions, mut history) = (run.client(), [0; KEYS], Vec::new());
    while !run.is_ending.get() {
        sleep(Duration::from_millis(rand::random_range(0..20))).await;
        let (key, value) = (rand::random_range(0..KEYS), rand::random_range(1..1 << 53));
        // The padding makes the storage recycle its files.
        let put = |key: String| json!({"op": "put", "ns": "kv", "key": key, "value": [value, "x".repeat(1000)], "forever": true});
        let (request, mut body) = match rand::random_range(0..8) {
            0..3 => (
                Request::Get,
                json!({"op": "get", "ns": "kv", "key": key.to_string()}),
            ),
            3 => (
                Request::Delete,
                json!({"op": "delete", "ns": "kv", "key": key.to_string()}),
            ),
            4 => (Request::Put(value, None), put(key.to_string())),
            _ => (Request::Put(value, Some(versions[key])), put(key.to_string())),
        };
        if let Request::Put(_, Some(version)) = request {
            body["expect"] = version.into();
        }
        // A second key usually makes the call a two-phase commit.
        let second = rand::random_bool(0.2).then(|| put(format!("other-{}", value % 100)));
        let (call, start) = ([body].into_iter().chain(second).collect(), Instant::now());
        let (end, result) = match client.try_post("/api/v1/kv", &call).await? {
            Outcome::Ok(response) => (Some(Instant::now()), response["results"][0].clone()),
            Outcome::Unknown(_) if request != Request::Get => (None, json!({})),
            _ => continue,
        };
        let [version, value] =
            [&result["version"], &result["value"][0]].map(|field| field.as_u64().unwrap_or(0));
        let (applied, entry) = (result["applied"] == true, (version, value));
        history.push((
            key,
            Operation {
                request,
                start,
                end,
                applied,
                entry,
            },
        ));
        versions[key] = if request == Request::Delete { 0 } else { version };
        run.counts
            .kv_operations
            .update(|count| count + usize::from(end.is_some()));
    }
    Ok(history)
}

/// Where one possible order of the operations so far leaves the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct State {
    entry: Entry,
    version_max: u64,
    /// The operations in flight that have taken effect.
    done: BTreeSet<usize>,
    /// How many deletes with an unknown outcome have. They are interchangeable.
    deletes: usize,
}

impl State {
    fn apply(&self, index: usize, operation: &Operation) -> Option<Self> {
        let (Operation { applied, entry, .. }, mut next) = (*operation, self.clone());
        let is_legal = match operation.request {
            Request::Put(value, expect) if expect.is_none_or(|version| version == self.entry.0) => {
                (next.entry, next.version_max) = (entry, entry.0);
                applied && entry.1 == value && entry.0 > self.version_max
            }
            Request::Get | Request::Put(..) => !applied && entry == self.entry,
            Request::Delete => {
                next.entry = MISSING;
                entry == self.entry && applied == (entry != MISSING)
            }
        };
        (is_legal && next.done.insert(index)).then_some(next)
    }
}

/// Just-in-time linearization: follows every possible order, and at each response drops those that lack its
/// operation.
fn check(mut history: Vec<Operation>) -> Result<()> {
    // A put with an unknown outcome was applied if its value was seen. Otherwise nothing depends on it.
    let seen: BTreeMap<_, _> = history
        .iter()
        .map(|operation| (operation.entry.1, operation.entry))
        .collect();
    for operation in &mut history {
        if let (Request::Put(value, _), None) = (operation.request, operation.end)
            && let Some(entry) = seen.get(&value)
        {
            (operation.applied, operation.entry) = (true, *entry);
        }
    }
    let mut events = BTreeSet::new();
    for (index, operation) in history.iter().enumerate() {
        events.insert((operation.start, false, index));
        events.extend(operation.end.map(|end| (end, true, index)));
    }
    let (mut states, mut in_flight, mut deletes) = (BTreeSet::from([State::default()]), BTreeMap::new(), 0);
    for (_, is_response, index) in events {
        let operation = &history[index];
        if !is_response {
            in_flight.insert(index, operation);
            deletes += usize::from(operation.request == Request::Delete && operation.end.is_none());
            continue;
        }
        let mut frontier = Vec::from_iter(states.clone());
        while let Some(state) = frontier.pop() {
            let delete = (state.deletes < deletes).then(|| State {
                entry: MISSING,
                deletes: state.deletes + 1,
                ..state.clone()
            });
            let others = in_flight
                .iter()
                .filter(|(_, other)| other.end.is_some() || other.applied);
            let next = others
                .filter_map(|(index, other)| state.apply(*index, other))
                .chain(delete);
            frontier.extend(next.filter(|next| states.insert(next.clone())));
        }
        let possible = states.iter().any(|state| state.done.contains(&index));
        ensure!(
            possible,
            "no order explains {operation:?}; states: {states:?}; in flight: {in_flight:?}"
        );
        states = states
            .into_iter()
            .filter_map(|mut state| state.done.remove(&index).then_some(state))
            .collect();
        in_flight.remove(&index);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::Request::{Delete, Get, Put};
    use super::*;

    #[test]
    fn only_linearizable_histories_pass() {
        let now = Instant::now();
        let at = |ms| now + Duration::from_millis(ms);
        // Each history follows a put of value 7 as version 5.
        let passes = |rest: &[(Request, u64, Option<u64>, bool, Entry)]| {
            let all = [(Put(7, None), 0, Some(1), true, (5, 7))]
                .into_iter()
                .chain(rest.iter().copied());
            check(
                all.map(|(request, start, end, applied, entry)| Operation {
                    request,
                    start: at(start),
                    end: end.map(at),
                    applied,
                    entry,
                })
                .collect(),
            )
            .is_ok()
        };
        let get = |start, entry| (Get, start, Some(start + 1), false, entry);
        let unknown = |request| (request, 2, None, false, MISSING);
        let swap = |version| (Put(version, Some(5)), 2, Some(5), true, (version, version));
        assert!(passes(&[swap(6), get(3, (5, 7)), get(6, (6, 6))]));
        assert!(passes(&[unknown(Put(8, None)), get(3, (5, 7)), get(5, (6, 8))]));
        assert!(passes(&[unknown(Delete), get(3, (5, 7)), get(5, MISSING)]));
        assert!(!passes(&[swap(6), get(6, (5, 7))]), "stale read");
        assert!(!passes(&[swap(6), swap(8)]), "two winners");
        assert!(!passes(&[swap(4)]), "falling version");
        assert!(!passes(&[get(3, MISSING)]), "lost write");
        assert!(
            !passes(&[unknown(Put(8, None)), get(3, (6, 8)), get(5, (9, 8))]),
            "applied twice"
        );
        assert!(
            !passes(&[unknown(Delete), get(3, MISSING), get(5, (5, 7))]),
            "undone delete"
        );
    }
}
