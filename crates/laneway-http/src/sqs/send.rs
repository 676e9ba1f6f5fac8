//! SendMessage and SendMessageBatch.

use laneway_node::messages::{NewMessage, Queue, QueueRef};
use serde_json::Value;

use super::batch::{self, any_lacks};
use super::call::Call;
use super::content::{self, DEDUP_ID, DELAY_SECONDS_MAX, GROUP_ID, MESSAGE_BYTES_MAX};
use super::error::{Code, Result, invalid, missing};
use super::params::Params;

pub(super) async fn one(call: &Call, params: Params) -> Result<Value> {
    let (name, queue) = call.cached_queue(&params).await?;
    params.required("MessageBody")?;
    if queue.is_fifo() {
        params.required(GROUP_ID)?;
    }
    let entries = vec![params];
    check_size(&entries, Code::InvalidParameterValue)?;
    send(call, &name, &queue, entries).await?.remove(0)
}

pub(super) async fn many(call: &Call, mut params: Params) -> Result<Value> {
    let (name, queue) = call.cached_queue(&params).await?;
    let (ids, entries) = batch::entries(&mut params)?;
    check_size(&entries, Code::BatchRequestTooLong)?;
    if queue.is_fifo() && any_lacks(&entries, GROUP_ID) {
        return Err(invalid("every entry for a FIFO queue needs a MessageGroupId"));
    }
    Ok(batch::output(
        call,
        ids,
        send(call, &name, &queue, entries).await?,
    ))
}

/// Returns one result for each entry.
async fn send(
    call: &Call,
    name: &QueueRef,
    queue: &Queue,
    entries: Vec<Params>,
) -> Result<Vec<Result<Value>>> {
    // The engine accepts a message without a dedup id, so this check must not use cached settings.
    if queue.is_fifo()
        && any_lacks(&entries, DEDUP_ID)
        && !call.messages().queue(name).await?.settings.content_based_dedup
    {
        return Err(invalid(
            "a FIFO queue needs ContentBasedDeduplication or a MessageDeduplicationId",
        ));
    }
    let trace_parent = call.gateway.trace_parent(&call.parts.headers);
    let trace_header = call.trace_header();
    let sender = call.caller.subject();
    let (mut messages, mut results) = (Vec::with_capacity(entries.len()), Vec::new());
    for entry in entries {
        results.push(parse(entry, queue.is_fifo()).map(|(mut message, digests)| {
            message.sender = sender.as_deref().map(str::to_owned);
            message.trace_parent = trace_parent;
            message.trace_header = message.trace_header.or_else(|| trace_header.map(str::to_owned));
            messages.push(message);
            digests
        }));
    }
    if messages.is_empty() {
        return Ok(results);
    }
    let mut sent = call.messages().send(name, messages, None).await?.into_iter();
    let complete = |result: Result<Value>| {
        let mut output = result?;
        let sent = sent.next().expect("one result for each valid entry")?;
        output["MessageId"] = sent.id.to_string().into();
        if queue.is_fifo() {
            output["SequenceNumber"] = sent.seq.to_string().into();
        }
        Ok(output)
    };
    Ok(results.into_iter().map(complete).collect())
}

/// The message, and its digests as members of the output.
pub(super) fn parse(mut params: Params, is_fifo: bool) -> Result<(NewMessage, Value)> {
    let body = params
        .take_text("MessageBody")?
        .filter(|body| !body.is_empty())
        .ok_or_else(|| missing("MessageBody"))?;
    if !content::is_allowed_text(&body) {
        return Err(Code::InvalidMessageContents
            .with("a body may hold tab, LF, CR and characters from U+0020, except U+FFFE and U+FFFF"));
    }
    let system = content::take_attributes(&mut params, "MessageSystemAttributes")?;
    let trace_header = match &system[..] {
        [] => None,
        [only] if only.name == "AWSTraceHeader" && content::data_type(only) == "String" => {
            Some(String::from_utf8_lossy(&only.value).into_owned())
        }
        _ => {
            return Err(invalid(
                "the only system attribute that can be sent is the String AWSTraceHeader",
            ));
        }
    };
    let mut message = NewMessage {
        body: body.into(),
        attributes: content::take_attributes(&mut params, "MessageAttributes")?,
        delay_seconds: params.integer("DelaySeconds", 0..=DELAY_SECONDS_MAX)?,
        group_id: content::take_id(&mut params, GROUP_ID)?,
        dedup_id: content::take_id(&mut params, DEDUP_ID)?,
        trace_header,
        ..NewMessage::default()
    };
    if !is_fifo {
        if message.dedup_id.is_some() {
            return Err(invalid("MessageDeduplicationId applies only to FIFO queues"));
        }
        message.tenant = message.group_id.take();
    }
    let digests = [
        ("MD5OfMessageBody", Some(content::body_md5(&message.body))),
        (
            "MD5OfMessageAttributes",
            content::attributes_md5(&message.attributes),
        ),
        ("MD5OfMessageSystemAttributes", content::attributes_md5(&system)),
    ];
    Ok((
        message,
        digests
            .into_iter()
            .filter(|(_, digest)| digest.is_some())
            .collect(),
    ))
}

fn check_size(entries: &[Params], code: Code) -> Result<()> {
    content::check_size(entries, "MessageBody", MESSAGE_BYTES_MAX, code)
}
