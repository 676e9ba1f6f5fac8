//! Reads that describe queues, lanes, groups and messages, and change nothing.

pub(crate) mod backlog;
pub(crate) mod browse;
pub(crate) mod busy;
pub(super) mod groups;
pub(crate) mod lag;
pub(crate) mod page;
pub(crate) mod queues;
pub(crate) mod read;
pub(crate) mod written;
