//! A day of counts for each message queue, in memory.
//!
//! A cell holds what one process counted for one queue in one period. Only that process changes it, and every
//! node keeps its newest version, so the counts outlive any one node and nothing is counted twice.

pub(crate) mod exchange;
pub(crate) mod store;
