//! Requests for the records of jobs and workflows. Each but a listing goes to the one partition that its id names.

pub(crate) mod change;
pub(crate) mod create;
mod errors;
pub(crate) mod list;
pub(crate) mod read;
mod wait;
