//! The hook through which the node understands the queues of the tyo-mq adapter.

use std::fmt::Debug;

use bytes::Bytes;

use super::subscriptions::realm::RealmSubscription;
use super::{Messages, Queue};
use crate::registry::Registry;

/// How the tyo-mq adapter stores its realms in message queues.
pub trait RealmFormat: Debug + Send + Sync {
    /// The realm that a queue belongs to, if it is one of the adapter's.
    fn realm<'a>(&self, queue: &'a Queue) -> Option<&'a str>;
    fn holds_dead_letters(&self, queue: &Queue) -> bool;
    /// The message id and the payload in a dead letter's body.
    fn open(&self, body: &[u8]) -> Option<(String, Bytes)>;
    /// The body and the time to live, in milliseconds, of the message that replays a dead letter.
    fn replay(&self, body: &[u8]) -> Option<(Bytes, Option<u64>)>;
    /// A dead letter's body with another payload, or why it cannot have that one.
    fn edit(&self, _body: &[u8], _payload: &[u8]) -> Result<Bytes, String> {
        Err("this realm's payloads cannot be edited".to_owned())
    }
    /// The subscription whose messages a queue holds.
    fn subscription(&self, _registry: &Registry, _queue: &Queue) -> Option<RealmSubscription> {
        None
    }
}

impl Messages {
    /// Makes realms visible to [`crate::inspect::Inspector`]. Only the first call has an effect.
    pub fn set_realm_format(&self, format: &'static dyn RealmFormat) {
        let _ = self.realm_format.set(format);
    }
}
