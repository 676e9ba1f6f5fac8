//! Publish and PublishBatch.

use laneway_topics::{Error, Publish, Publisher};
use serde_json::{Value, json};

use super::arn;
use crate::sqs::batch;
use crate::sqs::call::Call;
use crate::sqs::content::{self, DEDUP_ID, GROUP_ID};
use crate::sqs::error::{Code, Result, invalid};
use crate::sqs::params::Params;

pub(super) async fn one(call: &Call, params: Params) -> Result<Value> {
    let arn = params
        .required("TopicArn")
        .or_else(|error| params.required("TargetArn").map_err(|_| error))?;
    let topic = arn::authorize(call, arn::resource(arn)?)?;
    let publisher = call.gateway.topics()?.publish_to(&topic).await?;
    publish(call, publisher, vec![params], Code::InvalidParameterValue)
        .await?
        .remove(0)
}

pub(super) async fn many(call: &Call, mut params: Params) -> Result<Value> {
    let publisher = call
        .gateway
        .topics()?
        .publish_to(&arn::topic(call, &params)?)
        .await?;
    let (ids, entries) = batch::entries(&mut params)?;
    let results = publish(call, publisher, entries, Code::BatchRequestTooLong).await?;
    Ok(batch::output(call, ids, results))
}

/// Returns one result for each entry. As in Amazon's service, a missing FIFO id or a bad attribute fails them
/// all.
async fn publish(
    call: &Call,
    publisher: Publisher,
    entries: Vec<Params>,
    too_long: Code,
) -> Result<Vec<Result<Value>>> {
    let topic = publisher.topic();
    let is_fifo = topic.is_fifo();
    content::check_size(&entries, "Message", topic.settings.message_limit(), too_long)?;
    if is_fifo && batch::any_lacks(&entries, GROUP_ID) {
        return Err(invalid("a FIFO topic needs a MessageGroupId"));
    }
    if is_fifo && !topic.settings.content_based_dedup && batch::any_lacks(&entries, DEDUP_ID) {
        return Err(invalid(
            "a FIFO topic needs ContentBasedDeduplication or a MessageDeduplicationId",
        ));
    }
    let (mut messages, mut parsed) = (Vec::new(), Vec::new());
    for entry in entries {
        match parse(entry) {
            // Only `/v1` deduplicates on a standard topic.
            Ok(message) if !is_fifo && message.dedup_id.is_some() => {
                let text = "a deduplication id applies only to fifo topics";
                parsed.push(Err(Error::Invalid(text.to_owned()).into()));
            }
            Ok(mut message) => {
                message.sender = call.caller.subject().as_deref().map(str::to_owned);
                message.trace_header = call.trace_header().map(str::to_owned);
                messages.push(message);
                parsed.push(Ok(()));
            }
            Err(error) if error.code == Code::ParameterValueInvalid => return Err(error),
            Err(error) => parsed.push(Err(error)),
        }
    }
    let mut published = Vec::new().into_iter();
    if !messages.is_empty() {
        let origin = call.origin();
        published = publisher.publish(messages, &origin, None).await?.into_iter();
    }
    let complete = |parsed: Result<()>| {
        parsed?;
        let sent = published.next().expect("one result for each valid entry")?;
        Ok(json!({"MessageId": sent.id.to_string(), "SequenceNumber": is_fifo.then_some(sent.seq)}))
    };
    Ok(parsed.into_iter().map(complete).collect())
}

pub(super) fn parse(mut params: Params) -> Result<Publish> {
    let attributes = content::take_attributes(&mut params, "MessageAttributes");
    let mut message = Publish {
        attributes: attributes.map_err(|error| Code::ParameterValueInvalid.with(error.message))?,
        body: params.take_text("Message")?.unwrap_or_default(),
        subject: params.take_text("Subject")?,
        group_id: content::take_id(&mut params, GROUP_ID)?,
        dedup_id: content::take_id(&mut params, DEDUP_ID)?,
        ..Publish::default()
    };
    match params.text("MessageStructure")? {
        None | Some("") => {}
        Some("json") => {
            let mut bodies = Params::from_json(message.body.as_bytes())?;
            // Amazon ignores a protocol whose value is not a string.
            let mut take = |protocol| bodies.take_text(protocol).ok().flatten();
            let default = take("default");
            message.body = default
                .ok_or_else(|| invalid("with MessageStructure json, Message needs a string under default"))?;
            (message.queue_body, message.http_body, message.https_body) =
                (take("sqs"), take("http"), take("https"));
        }
        Some(_) => return Err(invalid("MessageStructure must be json")),
    }
    Ok(message)
}
