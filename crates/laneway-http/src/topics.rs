//! Handlers of `/v1/topics`, and the rules that they share with the SNS adapter. A caller's queue patterns cover topic names.

pub(crate) mod certificate;
pub(crate) mod subscription;
pub(crate) mod topic;

use axum::extract::Request;
use laneway_node::access::{Denied, Permission, Principal};
use laneway_node::{ErrorClass, RequestError};
use laneway_topics::internal::{Endpoint, Error, TopicRef, Topics};
use laneway_webhook::internal::redact_url;

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::Segments;
use crate::queues::call::Call;

impl Gateway {
    /// Fails only in a program that embeds the gateway without starting topics.
    pub(crate) fn topics(&self) -> Result<&Topics, Error> {
        self.settings.topics.as_ref().ok_or_else(|| {
            Error::Cluster(RequestError {
                class: ErrorClass::Invalid,
                code: "not_supported",
                message: "this server does not serve topics".to_owned(),
            })
        })
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        RequestError::from(error).into()
    }
}

/// The rights needed to make, change or delete a subscription. It reads the topic's messages and writes them elsewhere.
pub(crate) fn check_subscription(
    caller: &Principal,
    topic: &str,
    endpoint: &Endpoint,
    dead_letter_queue: Option<&str>,
) -> Result<(), Denied> {
    for permission in [Permission::QueuesUpdate, Permission::Receive, Permission::Send] {
        caller.check(permission)?;
    }
    caller.check_queue(topic)?;
    match endpoint {
        Endpoint::Queue(name) => caller.check_queue(name)?,
        Endpoint::Url(_) => caller.check(Permission::SubscriptionsManage)?,
    }
    dead_letter_queue.map_or(Ok(()), |name| caller.check_queue(name))
}

/// A URL may hold a token, so only those who manage such subscriptions see its path and query.
pub(crate) fn visible_url(caller: &Principal, url: &str) -> String {
    match caller.check(Permission::SubscriptionsManage) {
        Ok(()) => url.to_owned(),
        Err(_) => redact_url(url),
    }
}

/// Receives a request below `/v1/topics/{topic}`, if the caller may use that topic.
async fn read(gateway: Gateway, request: Request, parameters: &[&str]) -> Result<(Call, TopicRef), ApiError> {
    let uri = request.uri().clone();
    let call = Call::read(gateway, request, parameters).await?;
    let name = Segments::of(uri.path()).get(2)?;
    call.caller().check_queue(&name)?;
    let topic = TopicRef::new(call.caller().project(), name);
    Ok((call, topic))
}
