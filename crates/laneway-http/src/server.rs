//! The HTTP server that all protocols share: connections, routing, bodies and counters.

pub(crate) mod body;
pub(crate) mod counts;
mod dispatch;
pub(crate) mod exposition;
pub(crate) mod failure_log;
pub(crate) mod guard;
pub(crate) mod listener;
pub(crate) mod router;
pub(crate) mod warning;
