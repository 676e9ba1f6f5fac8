//! The wire form of a rate, which Queen's routes and `/v1` share.

use laneway_core::messages::limits::Rate;
use laneway_wire::queues as wire;

pub(crate) fn rate_to_wire(rate: Rate) -> wire::Rate {
    wire::Rate::new(rate.count, rate.per_seconds).with_burst(rate.burst)
}
