//! A queue's `groupLimits`. The API changes them one at a time, and those that a file does not name stay.

use anyhow::Result;
use laneway_client::MessageQueue;
use laneway_client::wire::queues::KeyLimits;
use serde::Deserialize;
use serde_json::Value;

use super::definitions::{Fields, field, through};

pub(super) const FIELD: &str = "groupLimits";

const GROUPS_MAX: usize = 1_000;

/// Checks the limits of a file. One that is to be removed becomes null.
pub(super) fn normalize(given: &mut Value) -> Result<(), String> {
    let groups = given.as_object_mut().filter(|groups| groups.len() <= GROUPS_MAX);
    let groups =
        groups.ok_or_else(|| format!("{FIELD} must map at most {GROUPS_MAX} groups to their limits"))?;
    for (group, limit) in groups {
        let invalid = |problem: String| format!("{FIELD} of {group:?}: {problem}");
        if !(1..=128).contains(&group.chars().count()) || group.starts_with('\0') {
            return Err(invalid(
                "a group must have 1 to 128 characters, and not begin with NUL".to_owned(),
            ));
        }
        let fields = match &*limit {
            Value::Null | Value::Bool(false) => Fields::new(),
            given => through::<KeyLimits>(&given.to_string()).map_err(invalid)?,
        };
        check(&fields).map_err(invalid)?;
        *limit = if fields.is_empty() {
            Value::Null
        } else {
            fields.into()
        };
    }
    Ok(())
}

fn check(limit: &Fields) -> Result<(), String> {
    let number = |name: &str| field(limit, name).as_u64();
    for (name, max) in [
        ("maxInFlight", 1_000_000),
        ("rate.count", 1_000_000),
        ("rate.per", 86_400),
    ] {
        if let Some(value) = number(name).filter(|value| !(1..=max).contains(value)) {
            return Err(format!("{name} must be between 1 and {max}, not {value}"));
        }
    }
    if number("rate.burst") > number("rate.count") {
        return Err("rate.burst must not exceed its count".to_owned());
    }
    Ok(())
}

/// Adds the current limits that the file does not name.
pub(super) fn merge(given: &mut Value, current: &Value) {
    let mut all = current.as_object().cloned().unwrap_or_default();
    all.extend(given.as_object().cloned().unwrap_or_default());
    all.retain(|_, limit| !limit.is_null());
    *given = if all.is_empty() { Value::Null } else { all.into() };
}

/// Both sides with only the groups that differ. A side that lacks one has null for it.
pub(super) fn changed(from: &Value, to: &Value) -> [Value; 2] {
    let groups = [from, to]
        .into_iter()
        .filter_map(Value::as_object)
        .flat_map(Fields::keys);
    let groups: Vec<&String> = groups.filter(|group| from[*group] != to[*group]).collect();
    [from, to].map(|side| {
        groups
            .iter()
            .map(|group| (group.as_str(), side[*group].clone()))
            .collect()
    })
}

pub(super) async fn write(queue: &MessageQueue, limits: Option<Value>) -> Result<()> {
    let Some(Value::Object(limits)) = limits else {
        return Ok(());
    };
    for (group, limit) in limits {
        let limit = Option::<KeyLimits>::deserialize(limit)?.unwrap_or_default();
        queue.limit_group(&group, limit).await?;
    }
    Ok(())
}
