//! Jobs, which are messages with a record: reading, awaiting, cancelling and deleting them.

pub(crate) mod context;
pub(crate) mod delete;
pub(super) mod errors;
pub(crate) mod records;
mod wait;
