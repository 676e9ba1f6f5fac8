//! Topics: each published message is copied to the queues and URLs whose subscriptions match it.
//!
//! Topics and subscriptions are registry entries. A publish applies the filters and stores the message once,
//! in its project's inbox. Workers on every node copy it to the subscribed queues. A copy for a URL, or one
//! that its queue does not take, goes to the subscription's own backlog and is delivered from there. While a
//! backlog has no room, the message waits in the inbox for those subscribers alone.
//!
//! **Invariants**
//! * A message leaves an inbox or a backlog only after its next place has stored it, or after it was counted
//!   as dropped.
//! * A FIFO copy goes straight to its queue only while the subscription's backlog is empty. Repeats keep
//!   their dedup id.
//! * Inboxes and backlogs are ordinary message queues, so the engine has no state or command for topics.
//! * A dead letter's source is its subscription's backlog, so a replay reaches only that subscription.
//!
//! **Deliberately absent**: permissions and protocols (`laneway-http`).

mod attributes;
mod backlog;
mod dead_letter;
mod directory;
mod dispatcher;
mod envelope;
mod error;
mod fan_out;
mod filter;
mod footprint;
mod ids;
mod janitor;
mod lanes;
mod progress;
mod publish;
mod queues;
mod record;
mod signing;
mod status;
mod subscriptions;
#[cfg(test)]
mod tests;
mod topics;
mod types;
mod validate;
mod worker;

pub use self::attributes::is_content_type;
pub use self::dispatcher::Dispatcher;
pub use self::error::{Error, Result};
pub use self::filter::{FilterIndex, FilterPolicy, Scope, Subject};
pub use self::publish::Publisher;
pub use self::status::{Backlog, Counters};
pub use self::topics::{Options, Topics};
pub use self::types::{
    Endpoint, Publish, RetryPolicy, Subscription, SubscriptionSettings, SubscriptionStatus, Topic,
    TopicDetails, TopicRef, TopicSettings,
};
