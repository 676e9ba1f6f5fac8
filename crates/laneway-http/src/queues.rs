//! Handlers of `/v1`. They parse, authorize and format; the node validates and does the work.

pub(crate) mod access;
pub(crate) mod any_id;
pub(crate) mod append;
pub(crate) mod call;
mod controls;
pub(crate) mod groups;
pub(crate) mod job_defaults;
mod log;
pub(crate) mod message;
pub(crate) mod queue;
pub(crate) mod quotas;
pub(crate) mod receive;
pub(crate) mod redrive;
pub(crate) mod settle;
pub(crate) mod subscription;
