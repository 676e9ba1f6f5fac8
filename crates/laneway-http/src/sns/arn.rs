//! Reads the ARNs of topics and subscriptions. All regions and accounts share one namespace, so only the name
//! and id count.

use laneway_node::messages::ResourceId;
use laneway_topics::TopicRef;

use crate::names::quoted;
use crate::sqs::call::Call;
use crate::sqs::error::{Result, invalid};
use crate::sqs::params::Params;

/// What follows the account.
pub(super) fn resource(arn: &str) -> Result<&str> {
    match arn.splitn(6, ':').collect::<Vec<_>>()[..] {
        ["arn", _, "sns", _, _, resource] => Ok(resource),
        _ => Err(invalid(format!(
            "{} is not of the form arn:aws:sns:<region>:<account>:<name>",
            quoted(arn)
        ))),
    }
}

/// Confines a topic's name to the caller's project and queue patterns.
pub(super) fn authorize(call: &Call, name: &str) -> Result<TopicRef> {
    call.caller.check_queue(name)?;
    Ok(TopicRef::new(call.caller.project(), name))
}

pub(super) fn topic(call: &Call, params: &Params) -> Result<TopicRef> {
    authorize(call, resource(params.required("TopicArn")?)?)
}

/// The id is `None` if it is not a UUID, and so names no subscription.
pub(super) fn subscription(call: &Call, params: &Params) -> Result<(TopicRef, Option<ResourceId>)> {
    let parts = resource(params.required("SubscriptionArn")?)?.split_once(':');
    let (name, id) = parts.ok_or_else(|| invalid("SubscriptionArn must end in <topic>:<id>"))?;
    Ok((authorize(call, name)?, id.parse().ok()))
}
