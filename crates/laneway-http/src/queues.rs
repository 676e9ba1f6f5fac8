//! Handlers of `/v1/queues`. They parse, authorize and format; [`laneway_node::messages`] validates and does the work.

pub(crate) mod call;
pub(crate) mod message;
pub(crate) mod queue;
pub(crate) mod redrive;
pub(crate) mod settle;
pub(crate) mod subscription;
