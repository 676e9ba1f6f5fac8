//! Tracing in message queues. A message's context is its `traceparent` attribute, which every move keeps.

use laneway_replica::Replicas;
use laneway_replica::spans::{Span, Stage, TRACEPARENT, TraceParent};

use super::outgoing::name_in;
use super::validate::ATTRIBUTES_MAX;
use super::{Attribute, Message, MessageId, NewMessage};

impl Message {
    pub fn trace_parent(&self) -> Option<TraceParent> {
        find(&self.attributes)
    }

    /// `None` unless the message is part of a trace.
    pub fn span(&self, stage: Stage, queue: &str) -> Option<Span> {
        of(&self.attributes, stage, queue, self.id)
    }
}

impl NewMessage {
    /// Its attributes, with the request's context if it has none of its own and there is room.
    pub(super) fn stored_attributes(&self) -> Vec<Attribute> {
        let mut attributes = self.attributes.clone();
        if let Some(parent) = self.trace_parent
            && attributes.len() < ATTRIBUTES_MAX
            && attributes.iter().all(|attribute| attribute.name != TRACEPARENT)
        {
            attributes.push(Attribute::text(TRACEPARENT, parent.to_string()));
        }
        attributes
    }
}

/// The span of a message with these attributes, if it is part of a trace.
pub(super) fn of(attributes: &[Attribute], stage: Stage, queue: &str, id: MessageId) -> Option<Span> {
    let mut span = Span::new(stage, find(attributes)?, queue, id);
    span.job = name_in(attributes).map(str::to_owned);
    Some(span)
}

fn find(attributes: &[Attribute]) -> Option<TraceParent> {
    TraceParent::parse(
        &attributes
            .iter()
            .find(|attribute| attribute.name == TRACEPARENT)?
            .value,
    )
}

/// Does not advance `spans` when tracing is off.
pub(super) fn record(replicas: &Replicas, spans: impl IntoIterator<Item = Span>) {
    if let Some(sink) = &replicas.settings.spans {
        spans.into_iter().for_each(|span| sink.record(span));
    }
}
