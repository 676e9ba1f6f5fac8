//! The HTTP server that all protocols share: connections, routing and access checks.

mod audit;
mod charged;
mod console;
mod dev;
mod dispatch;
mod essential;
mod failover;
pub(crate) mod guard;
mod head;
mod heartbeat;
pub(crate) mod listener;
mod metered;
pub(crate) mod overflow;
mod partial;
mod permissions;
mod platform;
mod router;
mod scope;
mod slot;
pub(crate) mod standby;
mod worker;
