//! Items that other Laneway crates need. They may change in any release.

pub use crate::messages::subscriptions::status::{Deliveries, DeliveryStatus};
pub use crate::quotas::{PerQuota, ProjectQuotas, Quota};
