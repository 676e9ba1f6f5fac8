//! Job controls: priorities, unique keys, later delivery, and limits on rate and concurrency.

pub(crate) mod charges;
pub(crate) mod deliver_at;
pub(crate) mod dispatch;
pub(crate) mod exceptions;
pub(crate) mod groups;
pub(crate) mod held_back;
pub(crate) mod held_clock;
mod held_jobs;
pub(crate) mod request;
pub(crate) mod scheduled;
pub(crate) mod status;
