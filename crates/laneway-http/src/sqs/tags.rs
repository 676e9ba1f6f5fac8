//! Queue tags, stored in the queue's metadata.

use std::collections::BTreeMap;

use laneway_node::messages::{Queue, QueuePatch};
use serde_json::{Value, json};

use super::call::Call;
use super::content::is_allowed_text;
use super::error::{Result, invalid, missing};
use super::params::Params;

const PREFIX: &str = "tag.";
const TAGS_MAX: usize = 50;
const KEY_CHARS_MAX: usize = 128;
const VALUE_CHARS_MAX: usize = 256;

pub(super) async fn add(call: &Call, mut params: Params) -> Result<Value> {
    let queue = call.queue(&params).await?;
    let metadata = parse(&mut params, "Tags")?;
    if metadata.is_empty() {
        return Err(missing("Tags"));
    }
    let is_kept = |key: &&String| key.starts_with(PREFIX) && !metadata.contains_key(*key);
    check_count(metadata.len() + queue.settings.metadata.keys().filter(is_kept).count())?;
    call.update(
        &queue,
        QueuePatch {
            metadata,
            ..QueuePatch::default()
        },
    )
    .await
}

pub(super) async fn remove(call: &Call, mut params: Params) -> Result<Value> {
    let queue = call.queue(&params).await?;
    let keys = params.text_list("TagKeys")?;
    if keys.is_empty() {
        return Err(invalid("TagKeys must not be empty"));
    }
    let mut patch = QueuePatch::default();
    patch
        .metadata
        .extend(keys.iter().map(|key| (format!("{PREFIX}{key}"), None)));
    patch
        .metadata
        .retain(|key, _| queue.settings.metadata.contains_key(key));
    call.update(&queue, patch).await
}

pub(super) async fn list(call: &Call, params: Params) -> Result<Value> {
    let queue = call.queue(&params).await?;
    Ok(json!({"Tags": of(&queue)}))
}

pub(super) fn of(queue: &Queue) -> BTreeMap<String, String> {
    let metadata = queue.settings.metadata.iter();
    metadata
        .filter_map(|(key, value)| Some((key.strip_prefix(PREFIX)?.to_owned(), value.clone())))
        .collect()
}

/// The changes to the metadata after which a queue has exactly these tags.
pub(super) fn replace(
    queue: Option<&Queue>,
    tags: BTreeMap<String, String>,
) -> Result<BTreeMap<String, Option<String>>> {
    check_count(tags.len())?;
    let old = queue.map(of).unwrap_or_default().into_keys();
    Ok(old
        .map(|key| (format!("{PREFIX}{key}"), None))
        .chain(to_metadata(tags)?)
        .collect())
}

/// The tags in parameter `name`, as changes to the metadata.
pub(super) fn parse(params: &mut Params, name: &str) -> Result<BTreeMap<String, Option<String>>> {
    to_metadata(params.text_map(name)?)
}

fn to_metadata(tags: BTreeMap<String, String>) -> Result<BTreeMap<String, Option<String>>> {
    let fits = |text: &str, chars_max| text.chars().nth(chars_max).is_none() && is_allowed_text(text);
    let tags = tags.into_iter().map(|(key, value)| {
        if key.is_empty() || !fits(&key, KEY_CHARS_MAX) || !fits(&value, VALUE_CHARS_MAX) {
            return Err(invalid(format!("a tag's key must have 1 to {KEY_CHARS_MAX} printable characters, and its value at most {VALUE_CHARS_MAX}")));
        }
        Ok((format!("{PREFIX}{key}"), Some(value)))
    });
    tags.collect()
}

pub(super) fn check_count(count: usize) -> Result<()> {
    if count > TAGS_MAX {
        return Err(invalid(format!("a queue can have at most {TAGS_MAX} tags")));
    }
    Ok(())
}
