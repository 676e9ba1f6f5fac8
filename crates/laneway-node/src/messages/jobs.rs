//! Jobs, which are messages with a record: describing, reading, awaiting, listing, counting, cancelling and
//! deleting them.

pub(crate) mod actions;
pub(crate) mod arguments;
pub(crate) mod context;
pub(crate) mod declared;
pub(crate) mod delete;
mod dormant;
mod edit;
pub(crate) mod errors;
pub(crate) mod failures;
pub(crate) mod find;
pub(crate) mod list;
pub(crate) mod lists;
pub(crate) mod log;
pub(crate) mod names;
pub(crate) mod packs;
pub(crate) mod records;
pub(crate) mod request;
pub(crate) mod restore;
pub(crate) mod running;
pub(crate) mod select;
pub(crate) mod settling;
pub(crate) mod sleep;
pub(crate) mod states;
pub(crate) mod store_logs;
mod wait;
mod wake;
mod watch;
