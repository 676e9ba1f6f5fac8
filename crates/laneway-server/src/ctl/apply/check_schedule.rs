//! Finds what the broker would reject in a schedule. Each message begins with the field that it is about.

use laneway_client::wire::limits::NAMES_BYTES_MAX;
use laneway_node::schedules::check_cron;
use serde_json::json;

use super::check::{is_name, text_map};
use super::definitions::{Fields, field};

const MESSAGE_BYTES_MAX: usize = 64 << 10;
const ATTRIBUTES_MAX: usize = 10;
const LANE_ATTRIBUTES_BYTES_MAX: usize = 7 << 10;
const ID_CHARS_MAX: usize = 128;

/// Checks what needs no other resource.
pub(super) fn alone(fields: &Fields) -> Result<(), String> {
    if fields.contains_key("cron") == fields.contains_key("every") {
        return Err("cron or every is required, but not both".to_owned());
    }
    times(fields, false)?;
    let (attributes, bytes) = (text_map(fields, "message.attributes"), message_bytes(fields));
    if bytes > MESSAGE_BYTES_MAX {
        return Err(format!(
            "message has {bytes} bytes, and the limit in a schedule is {MESSAGE_BYTES_MAX}"
        ));
    }
    if attributes.len() > ATTRIBUTES_MAX {
        return Err(format!(
            "message.attributes can have at most {ATTRIBUTES_MAX} names"
        ));
    }
    match field(fields, "lane").as_str() {
        Some(lane) => for_lane_queue(fields, lane),
        None => for_message_queue(fields),
    }
}

/// Checks a schedule that is created or changed. `queue` is its queue as that will be.
pub(super) fn in_context(
    fields: &Fields,
    current: Option<&Fields>,
    queue: Option<&Fields>,
) -> Result<(), String> {
    let is_new = |name| current.is_none_or(|current| field(current, name) != field(fields, name));
    times(fields, is_new("cron"))?;
    let Some(queue) = queue.filter(|_| !fields.contains_key("lane")) else {
        return Ok(());
    };
    let has = |name: &str| !field(fields, name).is_null();
    let bytes_max = field(queue, "maxMessageBytes").as_u64().unwrap_or(u64::MAX);
    let problem = match (field(queue, "type") == "fifo", has("message.groupId")) {
        (true, has_group) if !has_group || has("message.priority") || has("message.uniqueKey") => {
            "message to a fifo queue needs groupId, and takes no priority or uniqueKey"
        }
        // A queue goes on accepting groups after its limit is removed.
        (false, true)
            if field(queue, "limits.perKey").is_null()
                && *field(queue, "fairGroups") != true
                && field(queue, "groupLimits").is_null()
                && (is_new("queue") || is_new("message.groupId")) =>
        {
            "message.groupId applies only to fifo queues, and to standard queues with limits.perKey or fairGroups"
        }
        _ if message_bytes(fields) as u64 > bytes_max => "message is larger than the queue's maxMessageBytes",
        _ => return Ok(()),
    };
    Err(problem.to_owned())
}

/// An interval has no expression, but its zone must exist too.
fn times(fields: &Fields, is_new: bool) -> Result<(), String> {
    let text = |name, default| field(fields, name).as_str().unwrap_or(default);
    check_cron(text("cron", "@daily"), text("timeZone", "UTC"), is_new).map_err(|error| error.message)
}

fn message_bytes(fields: &Fields) -> usize {
    let attributes = text_map(fields, "message.attributes");
    let bytes: usize = attributes
        .iter()
        .map(|(name, value)| name.len() + value.len())
        .sum();
    bytes + field(fields, "message.body").as_str().map_or(0, str::len)
}

fn for_lane_queue(fields: &Fields, lane: &str) -> Result<(), String> {
    let attributes = text_map(fields, "message.attributes");
    let options = [
        "groupId",
        "priority",
        "ttl",
        "uniqueKey",
        "keep",
        "maxAttempts",
        "backoff",
    ];
    let names_bytes = lane.len() + field(fields, "queue").as_str().map_or(0, str::len);
    if lane.is_empty() || lane.contains(char::is_control) || names_bytes > NAMES_BYTES_MAX {
        return Err("lane is empty, too long, or has a control character".to_owned());
    }
    if options
        .iter()
        .any(|name| !field(fields, "message")[name].is_null())
    {
        return Err("message to a lane queue takes only body and attributes".to_owned());
    }
    if attributes.contains_key("") || json!(attributes).to_string().len() > LANE_ATTRIBUTES_BYTES_MAX {
        return Err(format!(
            "message.attributes need names, and can have {LANE_ATTRIBUTES_BYTES_MAX} bytes in a lane queue"
        ));
    }
    Ok(())
}

fn for_message_queue(fields: &Fields) -> Result<(), String> {
    let mut names = text_map(fields, "message.attributes").into_keys();
    if let Some(name) = names.find(|name| !is_name(name, ID_CHARS_MAX, "_-.")) {
        return Err(format!(
            "message.attributes has the name {name:?}; a name has 1 to {ID_CHARS_MAX} of A-Z, a-z, 0-9, '_', '-' and '.'"
        ));
    }
    for name in ["message.groupId", "message.uniqueKey"] {
        let id = field(fields, name).as_str();
        if id.is_some_and(|id| !(1..=ID_CHARS_MAX).contains(&id.chars().count())) {
            return Err(format!("{name} must have 1 to {ID_CHARS_MAX} characters"));
        }
    }
    if field(fields, "message.groupId")
        .as_str()
        .is_some_and(|id| id.starts_with('\0'))
    {
        return Err("message.groupId cannot begin with a NUL character".to_owned());
    }
    Ok(())
}
