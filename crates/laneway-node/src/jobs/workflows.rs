//! Workflows. Each request but a listing goes to the one partition that its id names.

pub(crate) mod change;
pub(crate) mod create;
mod delete;
pub(crate) mod list;
mod packed;
pub(crate) mod read;
pub(crate) mod tenant;

pub use self::create::{StepJob, StepRequest, WorkflowRequest};
pub use self::read::WorkflowStatus;
