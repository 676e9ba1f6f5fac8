//! Push subscriptions: receives messages from a queue, POSTs each to a URL, and settles it by the response.
//!
//! **Invariants**
//! * Every request is one receive, and a fault of this node costs none. Delays and dead-lettering are the
//!   queue's state, so this crate stores nothing and never repeats a request.
//! * Sockets and messages in flight are limited per node, and no project or subscription can take all of
//!   either.
//! * One node delivers for a subscription. Two may overlap during a failover; receipts keep them from sharing
//!   a message.
//! * Connections go only to addresses that the [`AddressPolicy`] permits. There are no redirects and no
//!   proxies.

mod address;
mod backoff;
mod breaker;
mod dispatcher;
mod headers;
mod outbound;
mod report;
mod resolver;
mod secret;
mod sender;
mod shares;
mod subscribe;
#[cfg(test)]
mod tests;
mod worker;

pub use address::redact_url;
pub use address::{AddressPolicy, InvalidRange};
pub use dispatcher::Dispatcher;
pub use dispatcher::{Options, REQUESTS_MAX};
pub use outbound::{Outbound, Post, PostError};
pub use secret::{SecretCipher, SecretSummary};
pub use subscribe::SecretHeaders;
pub use subscribe::{SubscribeRequest, subscribe};
