//! The gateway over real sockets, in front of a real node in a temporary directory.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking, its helpers too")]

mod ack;
mod admin;
mod auth;
mod bad_input;
mod broker;
mod budget;
mod client;
mod configure;
mod connections;
mod encryption;
mod failover;
mod figures;
mod group_rates;
mod groups;
mod input;
mod jobs_console;
mod journal;
mod lanes;
mod live_workers;
mod metrics;
mod names;
mod pop;
mod position;
mod push;
mod queen;
mod queues;
mod redrive;
mod resources;
mod routing;
mod schedules;
mod seek;
mod sns;
mod sqs;
mod state;
mod state_console;
mod traces;
mod transaction;
mod waiting;
mod with_acks;
