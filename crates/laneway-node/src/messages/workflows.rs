//! Workflows. Each request but a listing goes to the one partition that its id names.

pub(crate) mod change;
pub(crate) mod create;
pub(crate) mod list;
pub(crate) mod read;
mod tenant;
