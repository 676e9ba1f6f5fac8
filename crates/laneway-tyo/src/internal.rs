//! Items for the other crates of Laneway. They may change in any release.

pub use crate::budget::BUFFERS_BYTES_MIN;
pub use crate::session::EVENTS;
