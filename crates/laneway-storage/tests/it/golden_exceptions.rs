//! The stored forms of a group's pause, limit and purge.

use laneway_core::messages::controls::{ControlOp, PurgeWaiting};
use laneway_core::messages::limits::{Limit, Rate};
use laneway_core::messages::{Position, QueuePatch};
use laneway_core::time::WallTime;
use laneway_storage::codec::{decode, encode};

use crate::golden::golden;

#[test]
fn exceptions_and_the_purge_of_a_group_are_golden() {
    let limit = Limit {
        rate: Some(Rate::new(5, 60).with_burst(Some(2))),
        in_flight_max: Some(3),
    };
    let mut patch = QueuePatch::default();
    patch.set_group_limit("a", limit);
    patch.set_group_pause("b", Some(WallTime(9)));
    let step = PurgeWaiting {
        from: Position::MIN,
        messages_max: 7,
        includes_delayed: false,
    };
    let value = (ControlOp::PurgeGroup(step, "c".to_owned()), patch.metadata);
    let stored = golden("group-exceptions-1.bin", &encode(&value));
    assert_eq!(decode(&stored).ok(), Some(value));
}
