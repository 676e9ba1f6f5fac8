//! Handlers of `/v1/topics`. A caller's queue patterns cover topic names.

pub(crate) mod certificate;
pub(crate) mod subscription;
pub(crate) mod topic;

use axum::extract::Request;
use laneway_node::{ErrorClass, RequestError};
use laneway_topics::{Error, TopicRef, Topics};

use crate::error::ApiError;
use crate::gateway::Gateway;
use crate::names::Segments;
use crate::queues::call::Call;

impl Gateway {
    /// Fails only in a program that embeds the gateway without starting topics.
    pub(crate) fn topics(&self) -> Result<&Topics, Error> {
        self.config.topics.as_ref().ok_or_else(|| {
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

/// Receives a request below `/v1/topics/{topic}`, if the caller may use that topic.
async fn read(gateway: Gateway, request: Request, parameters: &[&str]) -> Result<(Call, TopicRef), ApiError> {
    let uri = request.uri().clone();
    let call = Call::read(gateway, request, parameters).await?;
    let name = Segments::of(uri.path()).get(2)?;
    call.caller().check_queue(&name)?;
    let topic = TopicRef::new(call.caller().project(), name);
    Ok((call, topic))
}
