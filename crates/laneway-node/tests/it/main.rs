//! A whole node on a real disk, without HTTP.

mod auto_ack;
mod basics;
mod damage;
mod growth;
mod limits;
mod messages;
mod nack;
mod newer;
mod outside;
mod position;
mod restart;
mod snapshots;
mod support;
mod three;
mod unchanged;
mod waiting;
