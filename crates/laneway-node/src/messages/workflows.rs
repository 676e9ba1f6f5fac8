//! Requests for the records of jobs and workflows. Each but a listing or deletion goes to the one partition
//! that its id names.

pub(crate) mod change;
pub(crate) mod create;
pub(crate) mod delete;
mod errors;
pub(crate) mod list;
pub(crate) mod read;
mod wait;
