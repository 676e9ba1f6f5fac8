//! The clients of every fault run. They talk to a [`Broker`]: real processes over HTTP in `chaos-tests`,
//! in-process nodes in the simulation. Everything they send and see goes into a history for the
//! [oracle](crate::oracle).

mod broker;
mod client;
mod consumer;
mod courier;
mod drain;
mod holder;
mod janitor;
pub mod messages;
pub mod payload;
mod plan;
mod producer;
mod requests;
mod seeker;
mod setup;

pub use self::broker::{Broker, Failure, Profile, Sent, is_definite_code};
pub use self::client::{Attempt, Client};
pub use self::drain::{check_drained, drain};
pub use self::plan::{Forwards, GroupPlan, Habit, QUEUE_LEASE_SECONDS, QueuePlan, lane_name};
pub use self::requests::{AckTarget, Claim, ClaimedLane, ClaimedMessage, Draft, LaneDrafts, Pop, Transfer};
pub use self::setup::{Role, prepare};
