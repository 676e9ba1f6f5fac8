//! The tyo-mq protocol: push delivery over Socket.IO with ACKs, retries and dead letters.
//!
//! `transport` hands each socket's events to its `session`, in order. A session routes messages through the
//! `directory`, which `peers` keeps current on all nodes. Plain messages go straight to a socket. Durable
//! ones go to the `store`, from which `delivery` sends them. `health` closes sockets when the node cannot
//! store, or when their `admission` has ended.
//!
//! **Invariants.** A durable message is committed before it is delivered or confirmed. Its attempt count is
//! in the log; only timers are local. Dead-lettering and replay are one log entry each.

mod admission;
mod auth;
mod broker;
mod budget;
mod client;
mod dead_letters;
mod delivery;
mod directory;
mod error;
mod fields;
mod health;
mod ids;
mod management;
mod metrics;
mod peers;
mod proof;
mod realm_format;
#[cfg(test)]
mod seeded;
mod session;
mod store;
mod subscription;
#[cfg(test)]
mod tests;
mod transport;

pub use auth::AuthSettings;
pub use broker::Options;
pub use budget::BUFFERS_BYTES_MIN;
pub use proof::sign_command;
pub use realm_format::register_realms;
pub use session::EVENTS;
pub use subscription::ACK_TIMEOUT_RANGE;
pub use transport::serve;
