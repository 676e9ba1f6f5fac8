//! The forms of feature level 10 for costs, charges, longest waits and the pauses of retries.

use laneway_core::ids::{CatalogVersion, LaneId, Offset};
use laneway_core::messages::controls::{ControlOp, Grant, OnDuplicate};
use laneway_core::messages::costs::JobCost;
use laneway_core::messages::jobs::JobSpec;
use laneway_core::messages::settlement::SettlePart;
use laneway_core::messages::{Flag, Position, QueuePatch, Receipt, Rejection};
use laneway_core::time::WallTime;
use laneway_storage::codec::{decode, encode};

use crate::golden::golden;

#[test]
fn costs_are_golden() {
    let spec = JobSpec {
        cost: JobCost {
            estimate: 4_000,
            charged: Some(3_120),
        },
        ..JobSpec::default()
    };
    let position = Position {
        lane: LaneId(2),
        offset: Offset(3),
    };
    let debt = ControlOp::Debt(Grant {
        version: CatalogVersion(5),
        token: None,
        priority_min: 0,
        debt_us: 6,
    });
    let mut patch = QueuePatch::default();
    patch.set_flag(Flag::Costs, true);
    patch.set_retry_pause(None, WallTime(7));
    patch.set_retry_pause(Some("acme"), WallTime(8));
    let all = (
        spec,
        SettlePart::Charge(Receipt { position, nonce: 4 }, 3_120),
        debt,
        OnDuplicate::ReplaceWithin(60),
        Rejection::NeedsTokens(4_000),
        patch,
    );
    assert_eq!(decode(&golden("costs-1.bin", &encode(&all))).ok(), Some(all));
}
