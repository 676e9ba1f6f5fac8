//! The Amazon SQS API, in its JSON and Query protocols, as an adapter over message queues.
//!
//! Actions read and return JSON trees. The Query protocol is a translation on the way in (`form`) and out (`xml`).

mod action;
mod attributes;
mod batch;
mod call;
mod content;
mod error;
mod form;
mod move_task;
mod params;
mod policy;
mod protocol;
mod queue;
mod receive;
mod send;
mod settle;
mod signature;
mod tags;
mod xml;

use std::time::SystemTime;

use axum::extract::Request;
use axum::http::request::Parts;
use axum::response::Response;
use laneway_node::access::Principal;

use self::action::Action;
use self::call::Call;
use self::error::{Code, Result};
pub(crate) use self::protocol::Protocol;
use self::signature::Signature;
use crate::browser;
use crate::gateway::Gateway;
use crate::gateway::body::discard;

/// Metric label of queue management, and of requests that fail before their action is known.
const LABEL: &str = "sqs";

/// Far above the largest message, because encoding inflates a body.
const REQUEST_BYTES_MAX: usize = 16 << 20;

/// All metric labels, with repeats.
pub(crate) fn labels() -> impl Iterator<Item = &'static str> {
    action::ACTIONS.iter().map(Action::label)
}

/// Serves a request, and returns its metric label with the response.
pub(crate) async fn respond(
    gateway: &Gateway,
    mut protocol: Protocol,
    requires_signature: bool,
    request: Request,
) -> (&'static str, Response) {
    let mut label = LABEL;
    let served = async {
        let (parts, body) = request.into_parts();
        let proof = match identify(gateway, requires_signature, &parts).await {
            Ok(proof) => proof,
            Err(error) => {
                discard(&parts.headers, body).await;
                return Err(error);
            }
        };
        let body = gateway.bodies.read_verbatim(&parts.headers, body).await?;
        if body.bytes.len() > REQUEST_BYTES_MAX {
            return Err(error::invalid(format!(
                "a request can have at most {REQUEST_BYTES_MAX} bytes"
            )));
        }
        protocol = protocol.for_body(&parts, &body.bytes);
        let caller = match proof {
            Some((signature, secret)) => {
                signature.verify(&secret, &parts, &body.bytes)?;
                let holder = Box::pin(gateway.node.access().authenticate(&secret)).await;
                holder
                    .map_err(laneway_node::messages::Error::from)?
                    .ok_or_else(unknown_key)?
            }
            None => Principal::anonymous(),
        };
        let (name, params) = protocol.decode(&parts, &body.bytes)?;
        let action = Action::find(&name)?;
        label = action.label();
        let call = Call {
            gateway: gateway.for_caller(&caller),
            caller,
            protocol,
            parts,
        };
        Ok(protocol.success(action.name, action.run(call, params).await?))
    };
    let response = served.await.unwrap_or_else(|error| protocol.failure(&error));
    (label, response)
}

/// The signature and the secret that must match once the body is read. `None` if authentication is off.
async fn identify(
    gateway: &Gateway,
    requires_signature: bool,
    parts: &Parts,
) -> Result<Option<(Signature, String)>> {
    if !requires_signature {
        // The Query protocol can change state with a GET.
        browser::check(&parts.headers, true, &gateway.settings.allowed_origins)?;
        return Ok(None);
    }
    if !gateway.settings.api_keys {
        return Err(Code::InvalidClientTokenId.with("SQS clients sign with API keys: turn on http.api_keys"));
    }
    let signature = Signature::parse(parts)?;
    let key = Box::pin(gateway.node.access().signing_secret(&signature.key_id)).await;
    let secret = key
        .map_err(laneway_node::messages::Error::from)?
        .ok_or_else(unknown_key)?;
    signature.check_time(SystemTime::now())?;
    Ok(Some((signature, secret)))
}

fn unknown_key() -> error::Error {
    Code::InvalidClientTokenId.with("the access key id is not the id of an API key")
}

/// Runs every parser of this module on arbitrary bytes. Only panics matter.
pub(crate) fn fuzz(bytes: &[u8]) {
    for mut params in [params::Params::from_json(bytes), form::parse(&[bytes])]
        .into_iter()
        .flatten()
    {
        for is_fifo in [false, true] {
            drop(send::parse(params.clone(), is_fifo));
            drop(
                params
                    .clone()
                    .text_map("Attributes")
                    .and_then(|given| attributes::parse(given, is_fifo)),
            );
        }
        for entry in batch::entries(&mut params).unwrap_or_default().1 {
            content::declared_bytes(&entry);
            drop(send::parse(entry, false));
        }
    }
    let signed = Request::post("/")
        .header("authorization", bytes)
        .header("x-amz-date", "20260101T000000Z");
    for request in [signed, Request::get(bytes)] {
        if let Ok((parts, ())) = request.header("host", "h").body(()).map(Request::into_parts)
            && let Ok(signature) = Signature::parse(&parts)
        {
            drop(signature.check_time(SystemTime::UNIX_EPOCH));
            drop(signature.verify("secret", &parts, bytes));
        }
    }
}
