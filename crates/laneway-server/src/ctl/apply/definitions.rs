//! The resources of a file, each with its fields as the API would return them.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use anyhow::{Result, anyhow, bail};
use laneway_client::wire::controls::LaneControlsPatch;
use laneway_client::wire::input::is_alias;
use laneway_client::wire::queues::{QueueSettings, Rate, SubscriptionSpec, job_defaults};
use laneway_client::wire::schedules::ScheduleSpec;
use laneway_client::wire::topics::{TopicRequest, TopicSubscriptionRequest};
use laneway_client::wire::{Object, QueueOptionsPatch};
use laneway_webhook::redact_url;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::document::Document;
use super::secrets::Secrets;
use super::{check, group_limits};
use crate::config::in_plain_words;

/// A lane queue's fields that the API keeps apart from its options.
pub(super) const CONTROLS: [&str; 5] = [
    "paused",
    "retryBackoffMs",
    "retryBackoffMaxMs",
    "leaseExpiryLimit",
    "onExhausted",
];

/// The fields that `null` removes. TOML has no null, so `false` does too.
const REMOVABLE: [&str; 9] = [
    "redrive",
    "retry",
    "limits",
    "expiresAfter",
    "rate",
    "filter",
    "deadLetterQueue",
    "secret",
    "headers",
];

pub(super) type Fields = Map<String, Value>;

/// In the order of creation: each kind refers only to itself and to earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Kind {
    Queue,
    LaneQueue,
    Topic,
    Webhook,
    GroupRate,
    Subscription,
    Schedule,
}

impl Kind {
    pub(super) const TOP_LEVEL: [Self; 4] = [Self::Queue, Self::LaneQueue, Self::Topic, Self::Schedule];

    /// The key of their list in a file.
    pub(super) fn list(self) -> &'static str {
        match self {
            Self::Queue => "queues",
            Self::LaneQueue => "laneQueues",
            Self::Topic => "topics",
            Self::Webhook | Self::Subscription => "subscriptions",
            Self::GroupRate => "groups",
            Self::Schedule => "schedules",
        }
    }

    /// The kind that is listed inside this one.
    pub(super) fn child(self) -> Option<Self> {
        match self {
            Self::Queue => Some(Self::Webhook),
            Self::LaneQueue => Some(Self::GroupRate),
            Self::Topic => Some(Self::Subscription),
            _ => None,
        }
    }

    /// The fields of which one identifies a resource.
    pub(super) fn identity(self) -> &'static [&'static str] {
        match self {
            Self::Webhook => &["url"],
            Self::Subscription => &["queue", "url", "laneQueue"],
            _ => &["name"],
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) kind: Kind,
    /// Empty at the top level.
    pub(super) parent: String,
    pub(super) name: String,
}

impl Key {
    pub(super) fn top_level(kind: Kind, name: &str) -> Self {
        Self {
            kind,
            parent: String::new(),
            name: name.to_owned(),
        }
    }

    pub(super) fn of(kind: Kind, parent: &str, fields: &Fields) -> Result<Self, String> {
        let identity = kind.identity();
        let given = identity
            .iter()
            .filter_map(|field| Some((*field, fields.get(*field)?)));
        let name = match given.collect::<Vec<_>>()[..] {
            // The broker returns a webhook's URL in this form.
            [("url", Value::String(url))] => url::Url::parse(url)
                .map_err(|error| format!("url is invalid: {error}"))?
                .into(),
            // A message queue of the same name may subscribe too. This is neither its name nor a URL.
            [("laneQueue", Value::String(name))] => format!("lane queue {name}"),
            [(_, Value::String(name))] => name.clone(),
            [(field, _)] => return Err(format!("{field} must be text: put it in quotes")),
            [] => return Err(format!("{} is required", identity.join(" or "))),
            [.., ("laneQueue", _)] => return Err("laneQueue cannot be combined with queue or url".to_owned()),
            _ => return Err("url cannot be combined with queue".to_owned()),
        };
        Ok(Self {
            kind,
            parent: parent.to_owned(),
            name,
        })
    }

    pub(super) fn is_url(&self) -> bool {
        self.kind.identity().contains(&"url") && url::Url::parse(&self.name).is_ok()
    }

    /// The name, without the parts of a URL that may hold a token.
    pub(super) fn shown_name(&self) -> String {
        if self.is_url() {
            redact_url(&self.name)
        } else {
            self.name.clone()
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, parent) = (self.shown_name(), &self.parent);
        match self.kind {
            Kind::Queue => write!(f, "queue {name:?}"),
            Kind::LaneQueue => write!(f, "lane queue {name:?}"),
            Kind::Topic => write!(f, "topic {name:?}"),
            Kind::Webhook => write!(f, "webhook {name:?} of queue {parent:?}"),
            Kind::GroupRate => write!(f, "rate of group {name:?} on lane queue {parent:?}"),
            Kind::Subscription => write!(f, "subscription {name:?} of topic {parent:?}"),
            Kind::Schedule => write!(f, "schedule {name:?}"),
        }
    }
}

pub(super) struct Definition {
    /// Only those that the file gives. Null removes a setting.
    pub(super) fields: Fields,
    pub(super) secrets: Secrets,
    /// Where it is in the document.
    path: Vec<String>,
}

/// A file that has passed the checks that need no broker.
pub(crate) struct Definitions {
    pub(super) resources: BTreeMap<Key, Definition>,
    pub(super) document: Document,
}

impl Definitions {
    pub(crate) fn load(path: &Path) -> Result<Self> {
        let document = Document::load(path)?;
        let mut definitions = Self {
            resources: BTreeMap::new(),
            document,
        };
        match definitions.add_lists() {
            Ok(()) => Ok(definitions),
            Err(error) => Err(definitions.document.explain(error)),
        }
    }

    fn add_lists(&mut self) -> Result<()> {
        let root = self.document.root.as_object().cloned();
        let expected = "a file has the lists queues, laneQueues, topics and schedules";
        // A failed export leaves an empty file.
        let Some(lists) = root.filter(|lists| !lists.is_empty()) else {
            bail!("{}: {expected}", self.document.place([]));
        };
        for (name, list) in lists {
            let mut kinds = Kind::TOP_LEVEL.into_iter();
            let Some(kind) = kinds.find(|kind| name == kind.list() || is_alias(&name, kind.list())) else {
                bail!(
                    "{}: {name:?} is unknown: {expected}",
                    self.document.place([&*name])
                );
            };
            self.add_list(kind, "", list, &[name])?;
        }
        let queues = self.resources.keys().filter(|key| key.kind == Kind::Queue);
        for key in Vec::from_iter(queues.cloned()) {
            self.expand_for_jobs(&key)
                .map_err(|message| self.error(&key, &message))?;
        }
        Ok(())
    }

    /// Replaces `forJobs` with the settings and the dead-letter queue that it stands for, so that a dry run
    /// shows them and `--prune` keeps that queue.
    fn expand_for_jobs(&mut self, key: &Key) -> Result<(), String> {
        let Some(Definition { fields, path, .. }) = self.resources.get_mut(key) else {
            return Ok(());
        };
        if fields.remove("forJobs") != Some(Value::Bool(true)) {
            return Ok(());
        }
        let mut given = fields.clone();
        given.remove(group_limits::FIELD);
        let mut settings = serde_json::from_value(given.into()).map_err(|error| error.to_string())?;
        job_defaults::check_name(&key.name, &settings)?;
        let dead = job_defaults::fill(&key.name, &mut settings);
        for (name, value) in fields_of(&settings) {
            fields.entry(name).or_insert(value);
        }
        if let Some(dead) = dead {
            let definition = Definition {
                fields: fields_of(&dead),
                secrets: Secrets::take(&mut Fields::new())?,
                path: path.clone(),
            };
            let key = Key::top_level(Kind::Queue, &job_defaults::dead_letter_queue(&key.name));
            self.resources.entry(key).or_insert(definition);
        }
        Ok(())
    }

    /// The resource, with the line of the field whose dotted name `message` begins with, or else its own
    /// line.
    pub(super) fn place(&self, key: &Key, message: &str) -> String {
        match self.resources.get(key) {
            Some(definition) => format!("{}: {key}", self.locate(&definition.path, message)),
            None => key.to_string(),
        }
    }

    pub(super) fn error(&self, key: &Key, message: &str) -> anyhow::Error {
        anyhow!("{}: {message}", self.place(key, message))
    }

    fn locate(&self, path: &[String], message: &str) -> String {
        let field = message.split([' ', ':']).next().unwrap_or_default();
        let steps = path.iter().map(String::as_str);
        self.document
            .place(steps.chain(field.trim_start_matches("options.").split('.')))
    }

    fn add_list(&mut self, kind: Kind, parent: &str, list: Value, path: &[String]) -> Result<()> {
        let items = match list {
            Value::Null => Vec::new(),
            Value::Array(items) => items,
            _ => bail!(
                "{}: {} must be a list; in TOML, each item starts with [[…]]",
                self.locate(path, ""),
                kind.list()
            ),
        };
        for (index, item) in items.into_iter().enumerate() {
            let path = [path, &[index.to_string()]].concat();
            let invalid = |message: String| anyhow!("{}: {message}", self.locate(&path, &message));
            let mut fields = camel_case(item).map_err(invalid)?;
            let key = Key::of(kind, parent, &fields).map_err(invalid)?;
            if self.resources.contains_key(&key) {
                return Err(invalid(format!("{key} is defined twice")));
            }
            let invalid = |message: String| anyhow!("{}: {key}: {message}", self.locate(&path, &message));
            let children = kind
                .child()
                .and_then(|child| Some((child, fields.remove(child.list())?)));
            let (fields, secrets) = normalize(kind, fields).map_err(invalid)?;
            check::alone(&key, &fields).map_err(invalid)?;
            if let Some((child, list)) = children {
                self.add_list(
                    child,
                    &key.name,
                    list,
                    &[&path[..], &[child.list().to_owned()]].concat(),
                )?;
            }
            self.resources.insert(
                key,
                Definition {
                    fields,
                    secrets,
                    path,
                },
            );
        }
        Ok(())
    }
}

/// The fields of an item, whose keys may be in snake_case as in the API.
fn camel_case(item: Value) -> Result<Fields, String> {
    let Value::Object(given) = item else {
        return Err("an item must have fields, such as its name".to_owned());
    };
    let mut fields = Fields::new();
    for (key, value) in given {
        let mut words = key.split('_');
        let mut name = words.next().unwrap_or_default().to_owned();
        for word in words {
            let (first, rest) = word.split_at_checked(1).unwrap_or(("", word));
            name += &(first.to_ascii_uppercase() + rest);
        }
        if fields.insert(name, value).is_some() {
            return Err(format!("{key} is given twice"));
        }
    }
    Ok(fields)
}

/// Passes the fields through the API's request types, which check them and turn `"30s"` into 30.
fn normalize(kind: Kind, mut given: Fields) -> Result<(Fields, Secrets), String> {
    for (name, value) in &mut given {
        // A lane queue's `deadLetterQueue` is a switch.
        let is_removable = REMOVABLE.contains(&&**name) && kind != Kind::LaneQueue;
        match value {
            Value::Bool(false) if is_removable => *value = Value::Null,
            Value::Null if !is_removable => return Err(format!("{name} has no value")),
            Value::String(text) if name == "filter" => {
                *value =
                    serde_json::from_str(text).map_err(|error| format!("filter is not JSON: {error}"))?;
            }
            _ => {}
        }
    }
    // These are the fields that the request types do not have, or must not see.
    let mut fields = take(
        &mut given,
        match kind {
            Kind::Queue => &[group_limits::FIELD],
            Kind::Webhook => &["secret", "headers", "paused"],
            Kind::LaneQueue | Kind::GroupRate | Kind::Schedule => &["name"],
            _ => &[],
        },
    );
    let secrets = Secrets::take(&mut fields)?;
    if let Some(limits) = fields.get_mut(group_limits::FIELD) {
        group_limits::normalize(limits)?;
    }
    if kind == Kind::LaneQueue {
        let controls = take(&mut given, &CONTROLS);
        fields.extend(through::<LaneControlsPatch>(
            &Value::Object(controls.clone()).to_string(),
        )?);
        fields.retain(|name, _| name == "name" || controls.contains_key(name));
    }
    let json = Value::Object(given.clone()).to_string();
    fields.extend(match kind {
        Kind::Queue => through::<QueueSettings>(&json),
        Kind::LaneQueue => through::<QueueOptionsPatch<'_>>(&json),
        Kind::Topic => through::<TopicRequest>(&json),
        Kind::Webhook => through::<SubscriptionSpec>(&json),
        Kind::GroupRate => through::<Group>(&json),
        Kind::Subscription => through::<TopicSubscriptionRequest>(&json),
        Kind::Schedule => through::<ScheduleSpec>(&json),
    }?);
    // The API ignores a lane queue's unknown options.
    if let Some(name) = given.keys().find(|name| !fields.contains_key(*name)) {
        return Err(format!("{name} is an unknown field"));
    }
    if let Some(Value::Object(limits)) = fields.get_mut("limits") {
        limits.retain(|_, limit| !limit.as_object().is_some_and(Map::is_empty));
        if limits.is_empty() {
            fields["limits"] = Value::Null;
        }
    }
    Ok((fields, secrets))
}

#[derive(Serialize, Deserialize)]
struct Group {
    /// May be null, but not absent.
    #[serde(deserialize_with = "Option::deserialize")]
    rate: Option<Object<Rate>>,
}

pub(super) fn take(fields: &mut Fields, names: &[&str]) -> Fields {
    names
        .iter()
        .filter_map(|name| fields.remove_entry(*name))
        .collect()
}

pub(super) fn through<'a, T: Deserialize<'a> + Serialize>(json: &'a str) -> Result<Fields, String> {
    let parsed = serde_path_to_error::deserialize(&mut serde_json::Deserializer::from_str(json));
    let request: Object<T> = parsed.map_err(|error| {
        let (path, message) = (error.path().to_string(), error.inner().to_string());
        // The position is one in `json`, not in the file.
        let message = message.split(" at line 1 column ").next().unwrap_or_default();
        let path = path.trim_end_matches('?').trim_matches('.');
        let unknown = message
            .strip_prefix("unknown field `")
            .and_then(|rest| rest.split('`').next());
        match unknown {
            Some(name) if path.rsplit('.').next() == Some(name) => format!("{path} is an unknown field"),
            Some(name) if path.is_empty() => format!("{name} is an unknown field"),
            Some(name) => format!("{path}.{name} is an unknown field"),
            None if path.is_empty() => in_plain_words(message),
            None => format!("{path}: {}", in_plain_words(message)),
        }
    })?;
    Ok(fields_of(&request))
}

pub(super) fn fields_of(value: &impl Serialize) -> Fields {
    match serde_json::to_value(value) {
        Ok(Value::Object(fields)) => fields,
        _ => unreachable!("the API's bodies are objects"),
    }
}

/// The value of a dotted field, or null.
pub(super) fn field<'a>(fields: &'a Fields, path: &str) -> &'a Value {
    let mut steps = path.split('.');
    let first = steps.next().and_then(|name| fields.get(name));
    steps.fold(first.unwrap_or(&Value::Null), |value, step| &value[step])
}
