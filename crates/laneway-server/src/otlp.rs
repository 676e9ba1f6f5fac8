//! Exports a node's spans to an OpenTelemetry collector, over OTLP/HTTP.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};
use laneway_node::spans::{Span, SpanSink, Stage};
use opentelemetry::trace::{SpanContext, SpanKind, Status, TraceFlags, TraceState};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_http::{Bytes, HttpClient, HttpError, Request, Response};
use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::trace::{BatchSpanProcessor, IdGenerator, RandomIdGenerator, SpanData, SpanProcessor};
use tokio::runtime::Handle;
use tracing::{info, warn};
use url::Url;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const ERROR_CHARS_MAX: usize = 1024;

/// The `[tracing]` table of a node that traces.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    endpoint: Url,
    service_name: String,
}

impl Options {
    /// `None` unless `endpoint` is an HTTP URL without credentials.
    pub(crate) fn new(endpoint: &str, service_name: &str) -> Option<Self> {
        let mut endpoint = Url::parse(endpoint)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https") && !url.authority().contains('@'))?;
        let base = endpoint
            .path()
            .trim_end_matches('/')
            .trim_end_matches("/v1/traces");
        endpoint.set_path(&format!("{base}/v1/traces"));
        Some(Self {
            endpoint,
            service_name: service_name.to_owned(),
        })
    }
}

/// Queues spans for a background thread, and drops them when its queue is full.
#[derive(Debug)]
pub(crate) struct Exporter(BatchSpanProcessor);

impl Exporter {
    pub(crate) fn start(options: &Options, node: u16) -> Result<Arc<Self>> {
        let client = reqwest::Client::builder()
            .timeout(REQUEST_TIMEOUT)
            .no_proxy()
            .redirect(reqwest::redirect::Policy::none());
        let transport = Transport {
            client: client.build()?,
            runtime: Handle::current(),
            is_failing: AtomicBool::new(false),
        };
        let exporter = SpanExporter::builder()
            .with_http()
            .with_protocol(Protocol::HttpBinary)
            .with_endpoint(options.endpoint.as_str())
            .with_http_client(transport)
            .build()
            .context("cannot start the trace exporter")?;
        let resource = Resource::builder()
            .with_service_name(options.service_name.clone())
            .with_attributes([
                KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
                KeyValue::new("service.instance.id", node.to_string()),
            ]);
        let mut processor = BatchSpanProcessor::builder(exporter).build();
        processor.set_resource(&resource.build());
        Ok(Arc::new(Self(processor)))
    }

    /// Exports what is queued. The transport logs a failure.
    pub(crate) async fn shutdown(self: Arc<Self>) {
        drop(tokio::task::spawn_blocking(move || self.0.shutdown_with_timeout(FLUSH_TIMEOUT)).await);
    }
}

impl SpanSink for Exporter {
    fn record(&self, span: Span) {
        if !span.parent.is_sampled() || span.parent.trace_id == 0 {
            return;
        }
        let (operation, span_kind) = match span.stage {
            Stage::Send => ("send", SpanKind::Producer),
            Stage::Receive => ("receive", SpanKind::Consumer),
            Stage::Webhook => ("webhook", SpanKind::Client),
            Stage::DeadLetter => ("dead_letter", SpanKind::Internal),
            Stage::Redrive => ("redrive", SpanKind::Producer),
        };
        let id = span
            .id
            .map_or_else(|| RandomIdGenerator::default().new_span_id(), Into::into);
        let end_time = SystemTime::now();
        // Built directly, because the tracer API cannot choose a span's id.
        self.0.on_end(SpanData {
            span_context: SpanContext::new(
                span.parent.trace_id.into(),
                id,
                TraceFlags::SAMPLED,
                false,
                TraceState::NONE,
            ),
            parent_span_id: span.parent.span_id.into(),
            parent_span_is_remote: span.parent.span_id != 0,
            span_kind,
            name: format!("{operation} {}", span.queue).into(),
            start_time: end_time - span.duration,
            end_time,
            attributes: [
                KeyValue::new("messaging.system", "laneway"),
                KeyValue::new("messaging.operation.name", operation),
                KeyValue::new("messaging.destination.name", span.queue),
                KeyValue::new("messaging.message.id", span.message.to_string()),
            ]
            .into_iter()
            .chain(span.job.map(|name| KeyValue::new("laneway.job.name", name)))
            .collect(),
            dropped_attributes_count: 0,
            events: Default::default(),
            links: Default::default(),
            status: span.error.map_or(Status::Unset, |error| {
                Status::error(error.chars().take(ERROR_CHARS_MAX).collect::<String>())
            }),
            instrumentation_scope: InstrumentationScope::builder("laneway").build(),
        });
    }
}

/// Lets the exporter use the HTTP client and TLS roots that the binary already has.
#[derive(Debug)]
struct Transport {
    client: reqwest::Client,
    /// The exporter's thread has no runtime.
    runtime: Handle,
    is_failing: AtomicBool,
}

#[async_trait::async_trait]
impl HttpClient for Transport {
    async fn send_bytes(&self, request: Request<Bytes>) -> Result<Response<Bytes>, HttpError> {
        let (client, request) = (self.client.clone(), request.try_into()?);
        let sent = self.runtime.spawn(async move { client.execute(request).await });
        let result = sent
            .await?
            .map_err(|error| anyhow::Error::from(error.without_url()));
        let failure = match &result {
            Ok(response) => {
                (!response.status().is_success()).then(|| format!("status {}", response.status()))
            }
            Err(error) => Some(format!("{error:#}")),
        };
        match (
            self.is_failing.swap(failure.is_some(), Ordering::Relaxed),
            failure,
        ) {
            (false, Some(error)) => warn!(error, "cannot export spans to tracing.endpoint"),
            (true, None) => info!("exporting spans again"),
            _ => {}
        }
        // The status and `Retry-After` decide on a retry. The body is not needed.
        Ok(Response::<reqwest::Body>::from(result?).map(|_| Bytes::new()))
    }
}
