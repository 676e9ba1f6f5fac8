//! Real nodes deliver to receivers that the tests start on loopback.

mod broker;
mod delivery;
mod failures;
mod lifecycle;
mod limits;
mod receiver;
mod transport;

use std::time::Duration;

use laneway_node::test_util::eventually;

use crate::AddressPolicy;

/// Only a failing test waits this long.
const DEADLINE: Duration = Duration::from_secs(60);

fn allow_loopback() -> AddressPolicy {
    let mut policy = AddressPolicy::default();
    policy.allow("127.0.0.1").unwrap();
    policy
}
