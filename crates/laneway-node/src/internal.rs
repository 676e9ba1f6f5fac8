//! Items for the other crates of this workspace. They may change in any release.

pub use crate::quotas::{PerQuota, ProjectQuotas, Quota};
