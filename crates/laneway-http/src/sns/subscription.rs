//! Creating, confirming, reading, changing and deleting subscriptions.

use laneway_topics::{self as topics, Endpoint, Subscription, SubscriptionSettings, Topics};
use serde_json::{Value, json};

use super::attributes::{self, boolean, edit_subscription};
use super::{arn, page_request};
use crate::access::subscriptions::{check_subscription, visible_url};
use crate::gateway::Gateway;
use crate::sqs::call::{Call, name_in_arn};
use crate::sqs::error::{Code, Error, Result, invalid};
use crate::sqs::params::Params;

pub(super) async fn create(call: &Call, mut params: Params) -> Result<Value> {
    let (topics, topic) = (call.gateway.topics()?, arn::topic(call, &params)?);
    topics.topic(&topic).await?;
    let given = params.text_map("Attributes")?;
    let address = params.required("Endpoint")?;
    let endpoint = match params.required("Protocol")? {
        "sqs" => Endpoint::Queue(name_in_arn(address)?.to_owned()),
        protocol @ ("http" | "https") if address.starts_with(&format!("{protocol}://")) => {
            Endpoint::Url(address.to_owned())
        }
        _ => {
            return Err(invalid(
                "Protocol must be sqs, or http or https with an Endpoint of that scheme",
            ));
        }
    };
    let name = "ReturnSubscriptionArn";
    let returns_arn = params.text(name)?.map_or(Ok(false), |text| boolean(name, text))?;
    let mut wanted = SubscriptionSettings::default();
    edit_subscription(&mut wanted, &given)?;
    check_subscription(
        &call.caller,
        &topic.name,
        &endpoint,
        wanted.dead_letter_queue.as_deref(),
    )?;

    let origin = call.origin();
    let edit = |settings: &mut SubscriptionSettings| {
        drop(edit_subscription(settings, &given));
        settings.set_drops_failed_copies(true);
    };
    let subscribed = topics.subscribe(&topic, endpoint, Some(&origin), edit).await;
    let (subscription, is_new) =
        subscribed.map_err(|error| Error::from(error).limit_as(Code::SubscriptionLimitExceeded))?;
    // Terraform must read back the region and account that it gave. They are stored afterwards, because they
    // must not count when the same queue is subscribed again.
    if is_new && matches!(&subscription.endpoint, Endpoint::Queue(name) if call.arn(name) != address) {
        let edit = |settings: &mut SubscriptionSettings| {
            attributes::store(&mut settings.metadata, "Endpoint", address)
        };
        topics
            .update_subscription(&topic.project, subscription.id, edit)
            .await?;
    }
    if subscription.is_pending() && !returns_arn {
        return Ok(json!({"SubscriptionArn": "pending confirmation"}));
    }
    Ok(json!({"SubscriptionArn": topics.subscription_arn(&topic.name, subscription.id)}))
}

/// Needs no caller: the token proves that the endpoint agrees.
pub(crate) async fn confirm(gateway: &Gateway, params: &Params) -> Result<Value> {
    let (topics, name) = (gateway.topics()?, arn::resource(params.required("TopicArn")?)?);
    let subscription = topics.confirm(name, params.required("Token")?).await?;
    Ok(json!({"SubscriptionArn": topics.subscription_arn(name, subscription.id)}))
}

pub(super) async fn confirm_signed(call: &Call, params: Params) -> Result<Value> {
    call.gateway.topics()?.topic(&arn::topic(call, &params)?).await?;
    confirm(&call.gateway, &params).await
}

pub(super) async fn delete(call: &Call, params: Params) -> Result<Value> {
    let deleted = async {
        let found = find(call, &params).await?;
        check_subscription(&call.caller, &found.topic.name, &found.endpoint, None)?;
        Ok::<_, Error>(
            call.gateway
                .topics()?
                .unsubscribe(&found.topic.project, found.id)
                .await?,
        )
    };
    match deleted.await {
        Err(error) if error.code != Code::NotFound => Err(error),
        _ => Ok(Value::Null),
    }
}

pub(super) async fn list_all(call: &Call, params: Params) -> Result<Value> {
    list(call, None, &params).await
}

pub(super) async fn list_by_topic(call: &Call, params: Params) -> Result<Value> {
    list(call, Some(&arn::topic(call, &params)?.name), &params).await
}

pub(super) async fn get(call: &Call, params: Params) -> Result<Value> {
    let found = find(call, &params).await?;
    let mut all = summary(call, call.gateway.topics()?, &found);
    all["PendingConfirmation"] = found.is_pending().into();
    all["ConfirmationWasAuthenticated"] = (!matches!(found.endpoint, Endpoint::Url(_))).into();
    attributes::describe_subscription(call, &found.settings, &mut all);
    Ok(json!({"Attributes": all}))
}

pub(super) async fn set(call: &Call, params: Params) -> Result<Value> {
    let mut found = find(call, &params).await?;
    let mut given = attributes::single(&params)?;
    // This is how Amazon's documentation, and so Terraform, removes a filter.
    if let Some(filter) = given.get_mut("FilterPolicy").filter(|filter| *filter == "{}") {
        filter.clear();
    }
    edit_subscription(&mut found.settings, &given)?;
    let dead_letter_queue = found.settings.dead_letter_queue.as_deref();
    check_subscription(
        &call.caller,
        &found.topic.name,
        &found.endpoint,
        dead_letter_queue,
    )?;
    let edit = |settings: &mut SubscriptionSettings| drop(edit_subscription(settings, &given));
    call.gateway
        .topics()?
        .update_subscription(&found.topic.project, found.id, edit)
        .await?;
    Ok(Value::Null)
}

async fn find(call: &Call, params: &Params) -> Result<Subscription> {
    let (topic, id) = arn::subscription(call, params)?;
    let id = id.ok_or(topics::Error::SubscriptionNotFound)?;
    let found = call.gateway.topics()?.subscription(&topic.project, id).await?;
    // The caller's patterns were checked against the name in the ARN.
    if found.topic != topic {
        return Err(topics::Error::SubscriptionNotFound.into());
    }
    Ok(found)
}

async fn list(call: &Call, topic: Option<&str>, params: &Params) -> Result<Value> {
    let (topics, request) = (call.gateway.topics()?, page_request(params)?);
    let is_listed = |name: &str| call.caller.can_access(name);
    let page = topics
        .list_subscriptions(call.caller.project(), topic, &request, is_listed)
        .await?;
    let items = page.items.iter().map(|subscription| {
        let mut item = summary(call, topics, subscription);
        if subscription.is_pending() {
            item["SubscriptionArn"] = "PendingConfirmation".into();
        }
        item
    });
    Ok(json!({"Subscriptions": Value::from_iter(items), "NextToken": page.next_cursor}))
}

fn summary(call: &Call, topics: &Topics, subscription: &Subscription) -> Value {
    let (protocol, endpoint) = match &subscription.endpoint {
        Endpoint::Queue(name) => {
            let given = attributes::stored(&subscription.settings.metadata, "Endpoint");
            ("sqs", given.map_or_else(|| call.arn(name), str::to_owned))
        }
        // As `sqs` it would pass for a message queue of the same name.
        Endpoint::LaneQueue(name) => ("lane-queue", name.clone()),
        Endpoint::Url(url) => {
            let is_https = url
                .get(..6)
                .is_some_and(|scheme| scheme.eq_ignore_ascii_case("https:"));
            (
                if is_https { "https" } else { "http" },
                visible_url(&call.caller, url),
            )
        }
    };
    let topic = &subscription.topic.name;
    json!({
        "SubscriptionArn": topics.subscription_arn(topic, subscription.id),
        "TopicArn": topics.topic_arn(topic),
        "Protocol": protocol,
        "Endpoint": endpoint,
        "Owner": call.gateway.config.sqs.account_id,
    })
}
