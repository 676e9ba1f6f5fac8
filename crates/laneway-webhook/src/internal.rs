//! Items that other Laneway crates need. They may change in any release.

pub use crate::address::redact_url;
pub use crate::dispatcher::{Options, REQUESTS_MAX};
pub use crate::outbound::{Outbound, Post, PostError};
pub use crate::secret::{SecretCipher, SecretSummary};
pub use crate::subscribe::SecretHeaders;
