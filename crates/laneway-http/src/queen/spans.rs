//! The spans of pushes and pops.

use std::time::Instant;

use axum::http::HeaderMap;
use laneway_node::spans::{Span, SpanSink, Stage, TraceParent};
use laneway_node::{PoppedLane, PushItem, PushReply};

use crate::gateway::Gateway;

/// A push or transaction on a node that traces.
pub(super) struct TracedPush<'a> {
    sink: &'a dyn SpanSink,
    parent: Option<TraceParent>,
    started: Instant,
}

impl<'a> TracedPush<'a> {
    /// Gives the request's trace id to the items that have none.
    pub(super) fn start(gateway: &'a Gateway, headers: &HeaderMap, items: &mut [PushItem]) -> Option<Self> {
        let sink = gateway.node.span_sink()?;
        let parent = gateway.trace_parent(headers).filter(|parent| parent.is_sampled());
        for item in items {
            item.trace_id = item.trace_id.or_else(|| Some(parent?.trace_id));
        }
        Some(Self {
            sink,
            parent,
            started: Instant::now(),
        })
    }

    pub(super) fn finish(self, items: &[PushItem], replies: &[PushReply]) {
        for (item, reply) in items.iter().zip(replies) {
            let (Some(trace_id), PushReply::Queued(pushed)) = (item.trace_id, reply) else {
                continue;
            };
            let root = TraceParent {
                trace_id,
                span_id: 0,
                flags: 1,
            };
            let parent = self
                .parent
                .filter(|parent| parent.trace_id == trace_id)
                .unwrap_or(root);
            let span = Span::new(Stage::Send, parent, &item.queue, pushed.message_id);
            self.sink
                .record(span.storing_lane_message().with_duration(self.started.elapsed()));
        }
    }
}

pub(super) fn popped(sink: &dyn SpanSink, lanes: &[PoppedLane]) {
    for lane in lanes {
        for message in &lane.messages {
            if let Some(trace_id) = message.trace_id {
                sink.record(Span::new(
                    Stage::Receive,
                    TraceParent::of_lane_message(trace_id, message.id),
                    &lane.queue,
                    message.id,
                ));
            }
        }
    }
}
