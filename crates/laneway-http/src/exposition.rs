//! A page of metrics, gathered for one scrape and encoded by `prometheus-client`.
//!
//! The library writes OpenMetrics. Laneway serves text format 0.0.4, which differs in the two places noted
//! below.

use std::fmt;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

type Labels = Vec<(&'static str, String)>;

#[derive(Debug, Default)]
pub(crate) struct Page(Vec<Family>);

#[derive(Debug)]
struct Family {
    name: &'static str,
    help: &'static str,
    samples: Vec<(Labels, Value)>,
}

#[derive(Debug)]
pub(crate) enum Value {
    Int(u64),
    Float(f64),
    Histogram(Histogram),
    NodeHistogram(laneway_node::Histogram),
}

impl Page {
    /// Adds a sample without the `laneway_` prefix. A name that ends in `_total` is a counter.
    pub(crate) fn add(
        &mut self,
        name: &'static str,
        help: &'static str,
        labels: &[(&'static str, &str)],
        value: Value,
    ) {
        let labels = labels
            .iter()
            .map(|(key, text)| (*key, (*text).to_owned()))
            .collect();
        match self.0.iter_mut().rfind(|family| family.name == name) {
            Some(family) => family.samples.push((labels, value)),
            None => self.0.push(Family {
                name,
                help,
                samples: vec![(labels, value)],
            }),
        }
    }

    /// Adds integer samples that share their labels, each as (name, value, help).
    pub(crate) fn add_all(
        &mut self,
        labels: &[(&'static str, &str)],
        samples: &[(&'static str, u64, &'static str)],
    ) {
        for (name, value, help) in samples {
            self.add(name, help, labels, Value::Int(*value));
        }
    }

    /// Adds a label to every sample so far.
    pub(crate) fn label_all(&mut self, key: &'static str, text: &str) {
        for (labels, _) in self.0.iter_mut().flat_map(|family| &mut family.samples) {
            labels.push((key, text.to_owned()));
        }
    }
}

impl Collector for Page {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for Family { name, help, samples } in &self.0 {
            let kind = match samples[0].1 {
                Value::Histogram(_) | Value::NodeHistogram(_) => MetricType::Histogram,
                _ if name.ends_with("_total") => MetricType::Counter,
                _ => MetricType::Gauge,
            };
            let mut family = encoder.encode_descriptor(name, help, None, kind)?;
            for (labels, value) in samples {
                let mut sample = family.encode_family(labels)?;
                match value {
                    // In 0.0.4 a counter's name includes `_total`, which `encode_counter` would add again.
                    Value::Int(value) => sample.encode_gauge(value)?,
                    Value::Float(value) => sample.encode_gauge(value)?,
                    Value::Histogram(histogram) => histogram.encode(sample)?,
                    Value::NodeHistogram(histogram) => {
                        let bounds = histogram.bounds.iter().copied().chain([f64::INFINITY]);
                        let buckets: Vec<_> = bounds.zip(histogram.counts.iter().copied()).collect();
                        let count = histogram.counts.iter().sum();
                        sample.encode_histogram::<NoLabelSet>(histogram.sum, count, &buckets, None)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl IntoResponse for Page {
    fn into_response(self) -> Response {
        let mut registry = Registry::with_prefix("laneway");
        registry.register_collector(Box::new(self));
        let mut encoded = String::new();
        text::encode_registry(&mut encoded, &registry).expect("a string accepts every write");
        // To Prometheus 2, `le="1.0"` is another series than `le="1"`.
        let lines = encoded.split_inclusive('\n').map(|line| {
            if line.contains("_bucket{le=\"") {
                line.replacen(".0\"", "\"", 1)
            } else {
                line.to_owned()
            }
        });
        let content_type = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
        (content_type, lines.collect::<String>()).into_response()
    }
}
