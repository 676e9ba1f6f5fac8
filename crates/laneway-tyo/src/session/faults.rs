//! Injects the faults of `laneway dev` around PRODUCE and ACK.

use laneway_node::dev::RequestKind;
use laneway_node::{DataAck, DataRequest};

use super::{Event, Session};
use crate::delivery::Command;
use crate::error::{Error, Result};
use crate::fields::Fields;

impl Session {
    pub(super) async fn handle_with_faults(&mut self, event: &mut Event) -> Result<()> {
        let (name, payload) = Event::parse(event.packet.as_deref())?;
        let field = |keys| Fields::parse(payload.get()).ok()?.name(keys).ok()?;
        let (kind, queue, id) = match name.as_str() {
            "PRODUCE" => (RequestKind::Send, field(&["event"]), None),
            "ACK" => (
                RequestKind::Ack,
                Some(self.realm.clone()),
                field(&["msgId", "msg_id", "id"]),
            ),
            _ => return Box::pin(self.handle(event)).await,
        };
        self.authorize(&name).await?;
        let request = DataRequest {
            kind,
            queue,
            message_queue: None,
            message: None,
            acks: id.into_iter().map(DataAck::Own).collect(),
        };
        let Some(mut injection) = self.broker.node.inject(request).await else {
            return Box::pin(self.handle(event)).await;
        };
        if let Some(status) = injection.decision.overload {
            return Err(Error::new(
                status.into(),
                "laneway dev injected the fault overload",
            ));
        }
        injection.delay().await;
        if !injection.decision.repeats.is_empty() {
            return self.ack(payload.get(), &mut event.callback, Command::Withhold);
        }
        if !injection.decision.loses_response {
            return Box::pin(self.handle(event)).await;
        }
        event.callback = None;
        Box::pin(self.handle(event)).await?;
        Box::pin(self.flush()).await;
        injection.loses_response().await;
        self.client.abort();
        Ok(())
    }
}
