//! The HTTP server that all protocols share: connections, routing and access checks.

mod audit;
mod charged;
mod console;
mod dispatch;
pub(crate) mod guard;
pub(crate) mod listener;
pub(crate) mod overflow;
mod partial;
mod router;
mod scope;
