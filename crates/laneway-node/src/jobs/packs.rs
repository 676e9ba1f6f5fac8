//! Writing record packs, and counting and deleting their jobs.

pub(crate) mod count;
pub(crate) mod delete;
pub(crate) mod store;

use crate::api::{ErrorClass, ErrorCode, RequestError};

pub(crate) fn moved() -> RequestError {
    let message = "a finished job was moved while it was read; retry";
    RequestError::of(ErrorClass::Unavailable, ErrorCode::Retry, message)
}
