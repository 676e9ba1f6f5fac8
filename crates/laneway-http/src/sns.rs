//! The Amazon SNS API as an adapter over topics, and the one action of STS that tools call before they start.
//!
//! Signing, parameters, XML and errors are those of the `sqs` module.

mod arn;
mod attributes;
mod publish;
pub(crate) mod settings;
mod subscription;
mod topic;

use laneway_node::access::{AuditAction, Permission};
use laneway_node::messages::PageRequest;
use laneway_topics as topics;
use serde_json::{Value, json};

pub(crate) use self::subscription::confirm;
use crate::sqs::action::{Action, actions};
use crate::sqs::call::Call;
use crate::sqs::error::{Code, Error, Result, invalid};
use crate::sqs::params::Params;
use crate::sqs::service::Service;
use crate::sqs::signature::Signature;
use crate::sqs::{batch, form};

const PAGE_ITEMS: u32 = 100;

pub(crate) static ACTIONS: [Action; 17] = actions! {
    Publish => publish::one, Send;
    PublishBatch => publish::many, Send;
    CreateTopic => topic::create, QueuesCreate;
    DeleteTopic => topic::delete, QueuesDelete;
    ListTopics => topic::list, QueuesList;
    GetTopicAttributes => topic::get, QueuesList | Send;
    SetTopicAttributes => topic::set, QueuesUpdate;
    TagResource => topic::tag, QueuesUpdate;
    UntagResource => topic::untag, QueuesUpdate;
    ListTagsForResource => topic::list_tags, QueuesList;
    Subscribe => subscription::create, QueuesUpdate;
    ConfirmSubscription => subscription::confirm_signed, Public;
    Unsubscribe => subscription::delete, QueuesUpdate;
    ListSubscriptions => subscription::list_all, QueuesList;
    ListSubscriptionsByTopic => subscription::list_by_topic, QueuesList;
    GetSubscriptionAttributes => subscription::get, QueuesList;
    SetSubscriptionAttributes => subscription::set, QueuesUpdate;
};

pub(crate) static STS_ACTIONS: [Action; 1] = actions! {
    GetCallerIdentity => caller_identity, Public;
};

pub(crate) async fn run(action: &'static Action, call: Call, params: Params) -> Result<Value> {
    if matches!(
        action.name,
        "Subscribe" | "Unsubscribe" | "SetSubscriptionAttributes"
    ) {
        let is_url = matches!(params.text("Protocol"), Ok(Some("http" | "https")));
        let needed = crate::access::subscriptions::permissions(is_url);
        call.caller.check_all(needed.iter().copied())?;
    }
    action.authorize(&call)?;
    let (audited_as, topic) = match action.name {
        "DeleteTopic" => (AuditAction::Delete, arn::topic(&call, &params)?),
        "Subscribe" => (AuditAction::Subscribe, arn::topic(&call, &params)?),
        "Unsubscribe" => (AuditAction::Delete, arn::subscription(&call, &params)?.0),
        "SetTopicAttributes" => (AuditAction::Configure, arn::topic(&call, &params)?),
        "SetSubscriptionAttributes" => (
            AuditAction::ChangeSubscription,
            arn::subscription(&call, &params)?.0,
        ),
        _ => return (action.handler)(&call, params).await,
    };
    action.run_audited(call, params, audited_as, topic.name).await
}

async fn caller_identity(call: &Call, _: Params) -> Result<Value> {
    // While authentication is off, a request need not be signed.
    let key_id =
        Signature::parse(&call.parts).map_or_else(|_| "anonymous".to_owned(), |signature| signature.key_id);
    let account = &call.gateway.config.sqs.account_id;
    Ok(json!({"Account": account, "Arn": format!("arn:aws:iam::{account}:user/{key_id}"), "UserId": key_id}))
}

fn page_request(params: &Params) -> Result<PageRequest> {
    let token = params.text("NextToken")?.filter(|token| !token.is_empty());
    Ok(PageRequest {
        limit: PAGE_ITEMS,
        cursor: token.map(str::to_owned),
    })
}

impl From<topics::Error> for Error {
    fn from(error: topics::Error) -> Self {
        let code = match &error {
            topics::Error::TopicNotFound | topics::Error::SubscriptionNotFound => Code::NotFound,
            topics::Error::InvalidAttribute(_) => Code::ParameterValueInvalid,
            topics::Error::TooManyTags => Code::TagLimitExceeded,
            topics::Error::LimitReached(_) => Code::OverLimit,
            topics::Error::Cluster(cause) => return Self::of_class(cause.class, error.to_string()),
            _ => return invalid(error.to_string()),
        };
        code.with(error.to_string())
    }
}

/// Runs every parser of this module on arbitrary bytes. Only panics matter.
pub(crate) fn fuzz(bytes: &[u8]) {
    let Ok(mut params) = form::parse(Service::Sns, &[bytes]) else {
        return;
    };
    if let Ok(given) = params.text_map("Attributes") {
        drop(attributes::edit_topic(
            &mut topics::TopicSettings::default(),
            true,
            &given,
        ));
        drop(attributes::edit_subscription(
            &mut topics::SubscriptionSettings::default(),
            &given,
        ));
    }
    let entries = batch::entries(&mut params).unwrap_or_default().1;
    for entry in entries.into_iter().chain([params]) {
        drop(publish::parse(entry));
    }
}
