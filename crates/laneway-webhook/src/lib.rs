//! Push subscriptions: receives messages from a queue, POSTs each to a URL, and settles it by the response.
//!
//! **Invariants**
//! * Every attempt is one receive. Backoff and dead-lettering belong to the queue, so this crate stores nothing and never
//!   repeats a request.
//! * One node delivers for a subscription. Two may overlap during a failover; receipts keep them from sharing a message.
//! * Connections go only to addresses that the [`AddressPolicy`] permits. There are no redirects and no proxies.

mod address;
mod dispatcher;
mod headers;
mod secret;
mod sender;
mod subscribe;
#[cfg(test)]
mod tests;
mod worker;

pub use address::{AddressPolicy, InvalidRange};
pub use dispatcher::Dispatcher;
pub use subscribe::{SubscribeRequest, subscribe};
