//! What every `/v1/queues` request has: a caller, a queue, a body, an idempotency key and paging parameters.

use axum::extract::Request;
use axum::http::request::Parts;
use laneway_node::RequestError;
use laneway_node::access::{Denied, Principal};
use laneway_node::jobs::Jobs;
use laneway_node::messages::{
    Error, ErrorCode, JobStatus, Messages, PageRequest, QueueKey, QueueRef, ResourceId,
};
use laneway_node::spans::TraceParent;
use laneway_wire::queues::{
    APPEND_BYTES_MAX, BATCH_MAX, ErrorDetail, IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_KEY_HEADER,
    PAGE_DEFAULT, PAGE_MAX,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::error::ApiError;
use crate::gateway::body::Received;
use crate::gateway::{Gateway, peak};
use crate::json;
use crate::names::{Segments, only_value, quoted};
use crate::query::Query;

/// The query parameters of a list.
pub(crate) const PAGING: &[&str] = &["limit", "cursor"];

/// The body of a route that takes no fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct NoFields {}

pub(crate) struct Call {
    pub(crate) gateway: Gateway,
    pub(crate) query: Query,
    parts: Parts,
    body: Received,
}

impl Call {
    /// Frees a body that has been parsed. Its charge stays, for what was made of it.
    pub(crate) fn free_body(&mut self) {
        self.body.bytes = bytes::Bytes::new();
    }

    /// Frees the body and its charge, before a long poll. Nothing that was made of it may remain.
    pub(crate) fn release_body(&mut self) {
        self.body.release();
    }

    /// For a route whose body may be one payload of any size.
    pub(crate) async fn reserve_for_edit(&mut self) -> Result<(), ApiError> {
        let peak = peak::edit(self.body.bytes.len());
        self.gateway.bodies.reserve_peak(&mut self.body, peak).await
    }

    pub(super) async fn reserve_for_append(&mut self) -> Result<(), ApiError> {
        let bytes = self.body.bytes.len();
        if bytes > APPEND_BYTES_MAX {
            return Err(ApiError::too_large_for("the body", bytes, APPEND_BYTES_MAX));
        }
        self.reserve_for_entries().await
    }

    /// For a request whose items may have many short entries.
    pub(super) async fn reserve_for_entries(&mut self) -> Result<(), ApiError> {
        let peak = peak::append(&self.body.bytes);
        self.gateway.bodies.reserve_peak(&mut self.body, peak).await
    }

    /// Receives the request. Like an unknown field, a query parameter that is not in `parameters` is
    /// rejected.
    pub(crate) async fn read(
        gateway: Gateway,
        request: Request,
        parameters: &[&str],
    ) -> Result<Self, ApiError> {
        let (parts, body) = gateway.receive_reserved(request, peak::batch).await?;
        let query = Query::parse(parts.uri.query().unwrap_or_default())?;
        if let Some(name) = query.names().find(|name| !parameters.contains(name)) {
            return Err(ApiError::bad_request(format!(
                "unknown query parameter {}",
                quoted(name)
            )));
        }
        Ok(Self {
            gateway,
            query,
            parts,
            body,
        })
    }

    pub(crate) fn jobs(&self) -> &Jobs {
        self.gateway.node.jobs()
    }

    pub(crate) fn messages(&self) -> &Messages {
        self.gateway.node.message_queues()
    }

    pub(crate) fn caller(&self) -> &Principal {
        self.gateway.principal()
    }

    /// The base URL under which the caller reaches this service.
    pub(crate) fn origin(&self) -> String {
        crate::sqs::call::origin(&self.gateway, &self.parts)
    }

    pub(crate) fn body<T: DeserializeOwned>(&self) -> Result<T, ApiError> {
        parse(&self.body.bytes)
    }

    /// A body whose lists may have more items than a batch.
    pub(crate) fn long_body<T: DeserializeOwned>(
        &self,
        items_max: usize,
        too_many: fn(usize) -> ApiError,
    ) -> Result<T, ApiError> {
        json::parse_limited(&self.body.bytes, items_max, too_many)
    }

    pub(crate) fn trace_parent(&self) -> Option<TraceParent> {
        self.gateway.trace_parent(&self.parts.headers)
    }

    /// A part of the path, where `v1` is part 0.
    pub(crate) fn segment(&self, at: usize) -> Result<String, ApiError> {
        Segments::of(self.parts.uri.path()).get(at)
    }

    /// Fails if the job has an owner whose jobs the caller may not read.
    pub(crate) fn check_owner(&self, status: &JobStatus) -> Result<(), Denied> {
        let record = &status.job.record;
        let caller = self.caller().on_queues([&*record.queue_name]);
        caller.check_owner(record.spec().and_then(|spec| spec.owner))
    }

    /// The queue in the path, if the caller may use it.
    pub(crate) async fn queue(&self) -> Result<QueueRef, ApiError> {
        let text = self.segment(2)?;
        self.authorize(&text, ErrorCode::QueueNotFound).await
    }

    /// Confines an id or a name to the caller's project and queue patterns. `missing` is the code for an
    /// unknown id.
    pub(crate) async fn authorize(&self, text: &str, missing: ErrorCode) -> Result<QueueRef, ApiError> {
        let caller = self.caller();
        let queue = QueueRef::new(caller.project(), text.trim());
        match &queue.key {
            QueueKey::Name(name) => caller.check_queue(name)?,
            QueueKey::Id(_) if !caller.has_patterns() => {}
            QueueKey::Id(_) => match self.messages().resolve(&queue).await {
                Err(error) if error.code == ErrorCode::QueueNotFound => {
                    return Err(Error::new(missing, error).into());
                }
                found => caller.check_queue(&found?.name)?,
            },
        }
        Ok(queue)
    }

    /// The last part of `/v1/queues/{id}/<collection>/{item}`.
    pub(crate) fn item(&self) -> Result<String, ApiError> {
        self.segment(4)
    }

    /// That part as an id. A malformed id fails with `missing`.
    pub(crate) fn item_id(&self, missing: ErrorCode) -> Result<ResourceId, ApiError> {
        let text = self.item()?;
        text.parse()
            .map_err(|_| Error::new(missing, format!("{} is not an id", quoted(&text))).into())
    }

    pub(crate) fn idempotency_key(&self) -> Result<Option<&str>, ApiError> {
        let Some(value) = only_value(&self.parts.headers, IDEMPOTENCY_KEY_HEADER)? else {
            return Ok(None);
        };
        match std::str::from_utf8(value.as_bytes()) {
            Ok(key) if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) => Ok(Some(key)),
            _ => Err(ApiError::bad_request(format!(
                "Idempotency-Key must be 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes of UTF-8"
            ))),
        }
    }

    pub(crate) fn page(&self) -> Result<PageRequest, ApiError> {
        let limit = self.query.size("limit", 1..=PAGE_MAX)?.unwrap_or(PAGE_DEFAULT);
        Ok(PageRequest {
            limit: u32::try_from(limit).expect("at most PAGE_MAX"),
            cursor: self.query.text("cursor").map(str::to_owned),
        })
    }

    /// Describes the failure of one item of a batch, and logs it under `verb` like that of a request.
    pub(crate) fn item_error(&self, verb: &'static str, error: Error) -> ErrorDetail {
        let error = ApiError::from(error);
        self.gateway.failures.note(verb, &error.failure());
        error.detail()
    }
}

pub(crate) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    json::parse_limited(body, BATCH_MAX, ApiError::too_many_entries)
}

impl From<Error> for ApiError {
    fn from(Error { code, message }: Error) -> Self {
        RequestError {
            class: code.class(),
            code: code.as_str(),
            message,
        }
        .into()
    }
}
