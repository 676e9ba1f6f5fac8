//! Creating, finding, listing, purging and deleting queues.

use laneway_node::messages::{DedupScope, ErrorCode, NewQueue, PageRequest, Queue, QueueType};
use serde_json::{Value, json};

use super::call::Call;
use super::content::MESSAGE_BYTES_MAX;
use super::error::{Result, invalid, missing};
use super::params::{Params, is_identifier};
use super::{attributes, policy, tags};

const PAGE_MAX: u32 = 1_000;

pub(super) async fn create(call: &Call, mut params: Params) -> Result<Value> {
    let name = params
        .take_text("QueueName")?
        .ok_or_else(|| missing("QueueName"))?;
    let mut given = params.text_map("Attributes")?;
    let is_fifo = given
        .remove("FifoQueue")
        .map_or(Ok(false), |text| attributes::boolean("FifoQueue", &text))?;
    let stem = name.strip_suffix(if is_fifo { ".fifo" } else { "" });
    if !stem.is_some_and(is_identifier) {
        return Err(invalid(
            "QueueName must be 1 to 80 of A-Z a-z 0-9 _ -, and end in .fifo exactly if FifoQueue is true",
        ));
    }
    let mut patch = attributes::parse(given, is_fifo)?;
    let mut tags = tags::parse(&mut params, "tags")?;
    tags.append(&mut tags::parse(&mut params, "Tags")?);
    tags::check_count(tags.len())?;

    // Defaults and tags must stay out of the comparison with an existing queue.
    if let Some(existing) = call.find(&name).await? {
        attributes::compare_encryption(&existing, &mut patch);
        patch
            .message_bytes_max
            .get_or_insert(existing.settings.message_bytes_max);
        patch.dedup_scope.get_or_insert(existing.settings.dedup_scope);
        patch.dead_letter_resets_age = Some(existing.settings.dead_letter_resets_age);
        patch
            .metadata
            .remove(&attributes::metadata_key(policy::TARGET_ARN));
    } else {
        patch.message_bytes_max.get_or_insert(MESSAGE_BYTES_MAX);
        patch.dedup_scope = patch.dedup_scope.or_else(|| is_fifo.then_some(DedupScope::Queue));
        patch.metadata.append(&mut tags);
        attributes::set_encryption(call, &name, &mut patch);
        attributes::check_dedup_scope(None, &patch)?;
        policy::check_redrive_allowed(call, &name, &patch).await?;
    }
    let new = NewQueue {
        project: call.caller.project().to_owned(),
        name,
        queue_type: if is_fifo {
            QueueType::Fifo
        } else {
            QueueType::Standard
        },
        settings: patch,
        compare_given_only: true,
        ..NewQueue::default()
    };
    if let Some(target) = policy::dead_letter_target(&new.settings) {
        call.caller.check_queue(target)?;
    }
    let (queue, _) = call.messages().create_queue(new, None).await?;
    Ok(json!({"QueueUrl": call.url(&queue.name)}))
}

pub(super) async fn url(call: &Call, params: Params) -> Result<Value> {
    let name = params.text("QueueName")?.ok_or_else(|| missing("QueueName"))?;
    if name.is_empty() {
        return Err(invalid("QueueName must not be empty"));
    }
    call.messages().queue(&call.authorize(name)?).await?;
    Ok(json!({"QueueUrl": call.url(name)}))
}

pub(super) async fn list(call: &Call, params: Params) -> Result<Value> {
    let prefix = params.text("QueueNamePrefix")?.unwrap_or_default();
    page(call, &params, "QueueUrls", &|queue| {
        queue.name.starts_with(prefix)
    })
    .await
}

pub(super) async fn list_sources(call: &Call, params: Params) -> Result<Value> {
    let target = call.queue(&params).await?.id;
    let is_source = |queue: &Queue| {
        queue
            .settings
            .dead_letter
            .as_ref()
            .is_some_and(|policy| policy.queue == target)
    };
    page(call, &params, "queueUrls", &is_source).await
}

pub(super) async fn delete(call: &Call, params: Params) -> Result<Value> {
    let queue = call.authorize(call.queue_name(&params)?)?;
    call.messages().delete_queue(&queue, true).await?;
    Ok(Value::Null)
}

pub(super) async fn purge(call: &Call, params: Params) -> Result<Value> {
    let queue = call.authorize(call.queue_name(&params)?)?;
    call.messages().purge(&queue, None).await?;
    Ok(Value::Null)
}

async fn page(
    call: &Call,
    params: &Params,
    member: &str,
    filter: &(dyn Fn(&Queue) -> bool + Sync),
) -> Result<Value> {
    let limit = params.integer("MaxResults", 1..=PAGE_MAX)?;
    let request = PageRequest {
        limit: limit.unwrap_or(PAGE_MAX),
        cursor: params
            .text("NextToken")?
            .filter(|token| !token.is_empty())
            .map(str::to_owned),
    };
    let is_listed = |queue: &Queue| call.caller.can_access(&queue.name) && filter(queue);
    let page = match call
        .messages()
        .list_queues(call.caller.project(), &request, is_listed)
        .await
    {
        Err(error) if error.code == ErrorCode::InvalidRequest => {
            return Err(invalid("NextToken must come from an earlier page"));
        }
        page => page?,
    };
    let urls: Vec<_> = page.items.iter().map(|queue| call.url(&queue.name)).collect();
    Ok(json!({member: urls, "NextToken": limit.and(page.next_cursor)}))
}
