//! Creating, reading, changing, tagging and deleting topics.

use laneway_topics::{self as topics, Topic, TopicSettings};
use serde_json::{Value, json};

use super::attributes::{self, boolean, edit_topic};
use super::{arn, page_request};
use crate::sqs::call::Call;
use crate::sqs::error::{Code, Error, Result, invalid};
use crate::sqs::params::Params;

pub(super) async fn create(call: &Call, mut params: Params) -> Result<Value> {
    let topic = arn::authorize(call, params.required("Name")?)?;
    let (mut given, tags) = (params.text_map("Attributes")?, params.text_map("Tags")?);
    let is_fifo = given
        .remove("FifoTopic")
        .map_or(Ok(false), |text| boolean("FifoTopic", &text))?;
    if is_fifo != topic.name.ends_with(".fifo") {
        return Err(invalid("Name must end in .fifo exactly if FifoTopic is true"));
    }
    if params.required("DataProtectionPolicy").is_ok() {
        return Err(invalid("DataProtectionPolicy is not supported"));
    }
    edit_topic(&mut TopicSettings::default(), is_fifo, &given)?;
    let edit = |settings: &mut TopicSettings| {
        drop(edit_topic(settings, is_fifo, &given));
        settings.tags.extend(tags.clone());
    };
    let topics = call.gateway.topics()?;
    let created = topics.create_topic(&topic, edit).await;
    created.map_err(|error| Error::from(error).limit_as(Code::TopicLimitExceeded))?;
    Ok(json!({"TopicArn": topics.topic_arn(&topic.name)}))
}

pub(super) async fn delete(call: &Call, params: Params) -> Result<Value> {
    match call
        .gateway
        .topics()?
        .delete_topic(&arn::topic(call, &params)?)
        .await
    {
        Ok(()) | Err(topics::Error::TopicNotFound) => Ok(Value::Null),
        Err(error) => Err(error.into()),
    }
}

pub(super) async fn list(call: &Call, params: Params) -> Result<Value> {
    let (topics, request) = (call.gateway.topics()?, page_request(&params)?);
    let is_listed = |name: &str| call.caller.can_access(name);
    let page = topics
        .list_topics(call.caller.project(), &request, is_listed)
        .await?;
    let items = page
        .items
        .iter()
        .map(|item| json!({"TopicArn": topics.topic_arn(&item.topic.name)}));
    Ok(json!({"Topics": Value::from_iter(items), "NextToken": page.next_cursor}))
}

pub(super) async fn get(call: &Call, params: Params) -> Result<Value> {
    let topics = call.gateway.topics()?;
    let details = topics.topic(&arn::topic(call, &params)?).await?;
    let arn = topics.topic_arn(&details.topic.name);
    Ok(json!({"Attributes": attributes::describe_topic(call, &details, &arn)}))
}

pub(super) async fn set(call: &Call, params: Params) -> Result<Value> {
    let (topics, topic) = (call.gateway.topics()?, arn::topic(call, &params)?);
    let is_fifo = topics.topic(&topic).await?.topic.is_fifo();
    let given = attributes::single(&params)?;
    edit_topic(&mut TopicSettings::default(), is_fifo, &given)?;
    let edit = |settings: &mut TopicSettings| drop(edit_topic(settings, is_fifo, &given));
    topics.update_topic(&topic, edit).await?;
    Ok(Value::Null)
}

pub(super) async fn tag(call: &Call, mut params: Params) -> Result<Value> {
    let topic = tagged_topic(call, &params).await?.to_ref();
    let tags = params.text_map("Tags")?;
    let edit = |settings: &mut TopicSettings| settings.tags.extend(tags.clone());
    call.gateway.topics()?.update_topic(&topic, edit).await?;
    Ok(json!({}))
}

pub(super) async fn untag(call: &Call, mut params: Params) -> Result<Value> {
    let topic = tagged_topic(call, &params).await?.to_ref();
    let keys = params.text_list("TagKeys")?;
    let edit = |settings: &mut TopicSettings| settings.tags.retain(|key, _| !keys.contains(key));
    call.gateway.topics()?.update_topic(&topic, edit).await?;
    Ok(json!({}))
}

pub(super) async fn list_tags(call: &Call, params: Params) -> Result<Value> {
    let tags = tagged_topic(call, &params).await?.settings.tags.into_iter();
    Ok(json!({"Tags": Value::from_iter(tags.map(|(key, value)| json!({"Key": key, "Value": value})))}))
}

async fn tagged_topic(call: &Call, params: &Params) -> Result<Topic> {
    let not_found = || Code::ResourceNotFound.with("ResourceArn does not name a topic");
    let name = arn::resource(params.required("ResourceArn")?).map_err(|_| not_found())?;
    match call.gateway.topics()?.topic(&arn::authorize(call, name)?).await {
        Err(topics::Error::TopicNotFound) => Err(not_found()),
        found => Ok(found?.topic),
    }
}
