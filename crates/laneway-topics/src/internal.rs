//! Items that other Laneway crates need. They may change in any release.

pub use crate::attributes::is_content_type;
pub use crate::dispatcher::Dispatcher;
pub use crate::error::{Error, Result};
pub use crate::filter::{FilterIndex, FilterPolicy, Scope, Subject};
pub use crate::publish::Publisher;
pub use crate::status::{Backlog, Counters};
pub use crate::topics::{Options, Topics};
pub use crate::types::{
    Endpoint, Publish, RetryPolicy, Subscription, SubscriptionSettings, SubscriptionStatus, Topic,
    TopicDetails, TopicRef, TopicSettings,
};
