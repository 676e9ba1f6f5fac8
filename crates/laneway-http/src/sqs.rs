//! The Amazon SQS API, in its JSON and Query protocols, as an adapter over message queues.
//!
//! Actions read and return JSON trees. The Query protocol is a translation on the way in (`form`) and out
//! (`xml`). The SNS adapter shares the modules that are visible to the crate.

pub(crate) mod action;
mod attributes;
pub(crate) mod batch;
pub(crate) mod call;
pub(crate) mod content;
pub(crate) mod error;
pub(crate) mod form;
mod move_task;
pub(crate) mod params;
mod policy;
mod protocol;
mod queue;
mod receive;
mod send;
pub(crate) mod service;
pub(crate) mod settings;
mod settle;
pub(crate) mod signature;
mod tags;
mod xml;

use std::time::SystemTime;

use axum::extract::Request;

pub(crate) use self::protocol::Protocol;
use self::signature::Signature;

/// Runs every parser of this module on arbitrary bytes. Only panics matter.
pub(crate) fn fuzz(bytes: &[u8]) {
    for mut params in [
        params::Params::from_json(bytes),
        form::parse(service::Service::Sqs, &[bytes]),
    ]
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
            content::declared_bytes(&entry, "MessageBody");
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
            drop(signature.verify(signature.service, "secret", &parts, bytes));
        }
    }
}
