//! Recognizing requests for Amazon's services, and the framing of each protocol.

use std::hash::{BuildHasher, RandomState};

use axum::extract::Request;
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, header};
use axum::response::Response;
use bytes::Bytes;
use laneway_core::ids::UuidText;
use serde_json::{Value, json};

use super::error::{Code, Error, Result};
use super::params::Params;
use super::service::Service;
use super::{form, xml};
use crate::json::or_empty_object;

static TARGET: HeaderName = HeaderName::from_static("x-amz-target");

const FORM_TYPE: &str = "application/x-www-form-urlencoded";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Json,
    Query,
}

impl Protocol {
    /// `None` unless this is a request for one of the services.
    pub(crate) fn of(request: &Request) -> Option<Self> {
        let is_post = request.method() == Method::POST;
        let content_type = || {
            header_text(request.headers(), "content-type")
                .unwrap_or_default()
                .to_ascii_lowercase()
        };
        if is_post && request.headers().contains_key(&TARGET) {
            return Some(if content_type().starts_with(FORM_TYPE) {
                Self::Query
            } else {
                Self::Json
            });
        }
        // The path is `/`, or begins with an account id.
        let account = request.uri().path().trim_start_matches('/').split('/').next()?;
        if !account.bytes().all(|byte| byte.is_ascii_digit()) || !(is_post || request.method() == Method::GET)
        {
            return None;
        }
        let content_type = content_type();
        if is_post && content_type.starts_with("application/x-amz-json") {
            return Some(Self::Json);
        }
        let has_action = request
            .uri()
            .query()
            .unwrap_or_default()
            .split('&')
            .any(|pair| pair.starts_with("Action="));
        (has_action || is_post && content_type.starts_with(FORM_TYPE)).then_some(Self::Query)
    }

    /// Corrects the choice for a JSON request that is labelled as a form, as `curl -d` does by default.
    pub(crate) fn for_body(self, parts: &Parts, body: &Bytes) -> Self {
        let is_json = || match body.trim_ascii_start().first() {
            Some(first) => *first == b'{',
            None => parts.uri.query().is_none(),
        };
        if parts.method == Method::POST && parts.headers.contains_key(&TARGET) && is_json() {
            Self::Json
        } else {
            self
        }
    }

    /// The action's name and its parameters.
    pub(crate) fn decode(self, service: Service, parts: &Parts, body: &Bytes) -> Result<(String, Params)> {
        match self {
            Self::Json => {
                let name = header_text(&parts.headers, TARGET.as_str())
                    .and_then(|target| target.strip_prefix("AmazonSQS."))
                    .ok_or_else(|| Code::InvalidAction.with("X-Amz-Target must be AmazonSQS.<Action>"))?;
                Ok((
                    name.to_owned(),
                    Params::from_json(&or_empty_object(body.clone()))?,
                ))
            }
            Self::Query => {
                let mut params =
                    form::parse(service, &[parts.uri.query().unwrap_or_default().as_bytes(), body])?;
                Ok((params.take_text("Action")?.unwrap_or_default(), params))
            }
        }
    }

    pub(crate) fn success(self, service: Service, action: &str, mut output: Value) -> Response {
        let id = request_id();
        if service == Service::Sqs {
            omit_empty(&mut output);
        }
        let body = match self {
            Self::Json if output.is_null() => Bytes::from_static(b"{}"),
            Self::Json => crate::json::large_text(&output),
            Self::Query => xml::document(
                service,
                action,
                [
                    (&format!("{action}Result"), output),
                    ("ResponseMetadata", json!({"RequestId": &*id})),
                ],
            )
            .into(),
        };
        self.response(&id, body)
    }

    pub(crate) fn failure(self, service: Service, error: &Error) -> Response {
        let Error { code, message } = error;
        let id = request_id();
        let fault = if code.status().is_client_error() {
            "Sender"
        } else {
            "Receiver"
        };
        let body = match self {
            Self::Json => {
                let shape = format!("com.amazonaws.sqs#{}", code.shape());
                json!({"__type": shape, "message": message})
                    .to_string()
                    .into_bytes()
            }
            Self::Query => {
                let detail = json!({"Type": fault, "Code": service.spell(*code), "Message": message});
                xml::document(service, "Error", [("Error", detail), ("RequestId", json!(&*id))])
            }
        };
        let mut response = self.response(&id, body.into());
        *response.status_mut() = code.status();
        let query_error = format!("{};{fault}", service.spell(*code))
            .try_into()
            .expect("codes are ASCII");
        response.headers_mut().insert("x-amzn-query-error", query_error);
        response.extensions_mut().insert(error.failure());
        response
    }

    fn response(self, request_id: &str, body: Bytes) -> Response {
        let content_type = match self {
            Self::Json => "application/x-amz-json-1.0",
            Self::Query => "text/xml",
        };
        let mut response = Response::new(body.into());
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
        headers.insert(
            "x-amzn-requestid",
            request_id.try_into().expect("a UUID is ASCII"),
        );
        response
    }
}

pub(super) fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

fn request_id() -> UuidText {
    let random = RandomState::new();
    UuidText::new(u128::from(random.hash_one(0)) << 64 | u128::from(random.hash_one(1)))
}

/// Removes null and empty members. `queueUrls` stays, because the service model requires it.
fn omit_empty(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(omit_empty),
        Value::Object(members) => members.retain(|name, member| {
            omit_empty(member);
            match member {
                Value::Null => false,
                Value::Array(items) => !items.is_empty() || name == "queueUrls",
                Value::Object(entries) => !entries.is_empty(),
                _ => true,
            }
        }),
        _ => {}
    }
}
