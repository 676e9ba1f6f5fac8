//! The differences between a file and a broker, in an order in which they can be carried out.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt;

use anyhow::Result;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::broker::Live;
use super::check::{self, Outcome};
use super::definitions::{Definitions, Fields, Key, Kind, field};
use super::group_limits;
use crate::ctl::terminal::note;

/// The broker can leave these out when they are empty.
const MAPS: [&str; 3] = ["tags", "sqsAttributes", "snsAttributes"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Action {
    Create,
    Update,
    /// A webhook's settings are fixed, so a new one takes its place.
    Replace,
    Delete,
}

#[derive(Serialize)]
pub(super) struct Change {
    pub(super) action: Action,
    #[serde(flatten, serialize_with = "serialize_key")]
    pub(super) key: Key,
    fields: BTreeMap<String, Difference>,
    /// How many a deletion destroys, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    messages: Option<u64>,
    /// The id of an existing subscription.
    #[serde(skip)]
    pub(super) id: String,
    /// The request's fields, which may hold secrets.
    #[serde(skip)]
    pub(super) request: Fields,
}

#[derive(Serialize)]
struct Difference {
    from: Value,
    to: Value,
}

pub(super) fn plan(
    definitions: &Definitions,
    live: &Live,
    prunes: bool,
    rotates_secrets: bool,
) -> Result<Vec<Change>> {
    let current = |key: &Key| live.resources.get(key).map(|resource| &resource.fields);
    let kept = live.resources.iter().filter(|_| !prunes);
    let mut outcome: Outcome = kept
        .map(|(key, resource)| (key.clone(), resource.fields.clone()))
        .collect();
    for (key, definition) in &definitions.resources {
        outcome.insert(
            key.clone(),
            merge(key, definition.fields.clone(), current(key), live),
        );
    }
    let mut changes = Vec::new();
    for (key, definition) in &definitions.resources {
        let invalid = |message: String| definitions.error(key, &message);
        for (name, target) in check::references(key.kind, &outcome[key]) {
            let is_new =
                current(key).is_none_or(|current| field(current, name) != field(&outcome[key], name));
            let problem = match (outcome.contains_key(&target), current(&target)) {
                (false, Some(_)) => "which is not in the file, so --prune would delete it",
                (false, None) if is_new => "which is neither in the file nor on the broker",
                _ => continue,
            };
            return Err(invalid(format!("{name} names the {target}, {problem}")));
        }
        let rotates = rotates_secrets && !definition.secrets.is_empty();
        let Some(mut change) = compare(key, live, &outcome[key], rotates) else {
            continue;
        };
        check::in_context(key, current(key), &outcome).map_err(invalid)?;
        let directory = &definitions.document.directory;
        definition
            .secrets
            .reveal(&mut change.request, directory)
            .map_err(invalid)?;
        changes.push(change);
    }
    // A dead-letter queue is created before the queues that use it, and deleted after them.
    changes.sort_by_cached_key(|change| {
        (
            change.key.kind,
            check::chain_length(&change.key, |key| outcome.get(key)),
        )
    });
    let unwanted = live
        .resources
        .iter()
        .filter(|(key, _)| !stays(key, &outcome, live));
    let mut deletions: Vec<_> = unwanted
        .chain(live.duplicates.iter().map(|(key, one)| (key, one)))
        .filter(|_| prunes)
        .collect();
    deletions.sort_by_cached_key(|(key, _)| Reverse((key.kind, check::chain_length(key, current))));
    changes.extend(deletions.into_iter().map(|(key, resource)| Change {
        action: Action::Delete,
        key: key.clone(),
        fields: BTreeMap::new(),
        messages: resource.messages,
        id: resource.id.clone(),
        request: Fields::new(),
    }));
    Ok(changes)
}

/// A dead-letter queue that the broker made stays as long as its queue or topic does.
fn stays(key: &Key, outcome: &Outcome, live: &Live) -> bool {
    let mut pairs = live.implicit_queues.iter();
    outcome.contains_key(key) || pairs.any(|(source, dead)| dead == key && outcome.contains_key(source))
}

/// A resource's fields after the file is applied, without nulls.
fn merge(key: &Key, mut given: Fields, current: Option<&Fields>, live: &Live) -> Fields {
    let mut fields = current.cloned().unwrap_or_default();
    // The broker, and so every export, shows no delay as 1,000 ms, which a configure would have enforced.
    if *field(&given, "retryDelay") == 1000 && *field(&fields, "retryDelay") != 1000 {
        note(&format!(
            "the {key} gets no retryDelay, because 1000 stands for none; for a second, set retryBackoffMs"
        ));
        given.insert("retryDelay".to_owned(), Value::Null);
    }
    if key.kind == Kind::Schedule {
        // A definition replaces a schedule, but does not resume one that somebody has paused.
        fields.retain(|name, _| name == "paused");
        fields.extend([
            ("timeZone".to_owned(), json!("UTC")),
            ("missed".to_owned(), json!("latest")),
        ]);
    }
    if let Some(Value::Object(retry)) = given.get_mut("retry") {
        for (name, kept) in field(&fields, "retry").as_object().into_iter().flatten() {
            let is_outgrown = name == "maxDelay" && kept.as_u64() < field(retry, "delay").as_u64();
            if !is_outgrown {
                retry.entry(name).or_insert_with(|| kept.clone());
            }
        }
    }
    if let Some(limits) = given.get_mut(group_limits::FIELD) {
        group_limits::merge(limits, field(&fields, group_limits::FIELD));
    }
    // Only a new subscription can wait for a confirmation, and only its endpoint can give that.
    if current.is_some() || given.get("pending") == Some(&Value::Bool(false)) {
        given.remove("pending");
    }
    live.name_dead_letter_queue(&mut given);
    fields.extend(given);
    fields.retain(|_, value| !value.is_null());
    fields
}

fn compare(key: &Key, live: &Live, wanted: &Fields, rotates: bool) -> Option<Change> {
    let (existing, none) = (live.resources.get(key), Fields::new());
    let current = existing.map_or(&none, |resource| &resource.fields);
    let mut fields = BTreeMap::new();
    for name in current.keys().chain(wanted.keys()) {
        let (from, to) = (field(current, name).clone(), field(wanted, name).clone());
        // The API omits these values.
        let is_omitted = (MAPS.contains(&&**name) && to == json!({}))
            || (matches!(&**name, "deadLetterOnRetention" | "fairGroups") && to == false);
        let is_same = from == to || (from.is_null() && is_omitted);
        if !is_same && !key.kind.identity().contains(&&**name) {
            let [from, to] = if name == group_limits::FIELD {
                group_limits::changed(&from, &to)
            } else {
                [from, to]
            };
            fields.insert(name.clone(), Difference { from, to });
        }
    }
    let action = match (existing, key.kind) {
        (None, Kind::GroupRate) if fields.is_empty() => return None,
        (None, _) => Action::Create,
        (_, Kind::Webhook) if rotates || fields.keys().any(|name| name != "paused") => Action::Replace,
        _ if fields.is_empty() => return None,
        _ => Action::Update,
    };
    let request = if action == Action::Update && key.kind != Kind::Schedule {
        fields
            .iter()
            .map(|(name, difference)| (name.clone(), difference.to.clone()))
            .collect()
    } else {
        wanted.clone()
    };
    let id = existing.map(|resource| resource.id.clone()).unwrap_or_default();
    Some(Change {
        action,
        key: key.clone(),
        fields,
        messages: None,
        id,
        request,
    })
}

fn serialize_key<S: Serializer>(key: &Key, serializer: S) -> Result<S::Ok, S::Error> {
    let parent = Some(&key.parent).filter(|parent| !parent.is_empty());
    json!({"kind": key.kind, "parent": parent, "name": key.shown_name()}).serialize(serializer)
}

impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let verb = match self.action {
            Action::Create => "+ create",
            Action::Update => "~ update",
            Action::Replace => "~ replace",
            Action::Delete => "- delete",
        };
        let messages = self.messages.map(|count| format!(" with {count} message(s)"));
        // Without their paths, the URLs of one host look alike.
        let id = (self.key.is_url() && !self.id.is_empty()).then(|| format!(" (id {})", self.id));
        writeln!(
            f,
            "{verb} {}{}{}",
            self.key,
            id.unwrap_or_default(),
            messages.unwrap_or_default()
        )?;
        for (name, Difference { from, to }) in &self.fields {
            match self.action {
                Action::Create => writeln!(f, "    {name}: {to}")?,
                _ => writeln!(f, "    {name}: {from} -> {to}")?,
            }
        }
        Ok(())
    }
}
