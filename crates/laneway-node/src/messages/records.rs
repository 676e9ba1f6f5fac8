//! The records of jobs, as far as a send, a receive or a settle needs them. A job is a message with a record.
//! The module `jobs` serves the requests that name a job.

pub(crate) mod context;
pub(crate) mod damage;
pub(crate) mod declared;
mod dormant;
mod edit;
pub(crate) mod failures;
pub(crate) mod legacy_packs;
pub(crate) mod log;
pub(crate) mod names;
pub(crate) mod packs;
pub(crate) mod read;
pub(crate) mod repeats;
pub(crate) mod request;
pub(crate) mod restore;
pub(crate) mod running;
pub(crate) mod settling;
pub(crate) mod sleep;
pub(crate) mod store_logs;
