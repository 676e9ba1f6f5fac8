//! A change of one tenant visits only that tenant's lanes.

use super::*;
use crate::messages::controls::{ControlOp, PurgeWaiting};
use crate::messages::exceptions::UNTIL_RESUMED;
use crate::messages::limits::{Limit, Rate};
use crate::messages::metadata::Flag;

fn hourly(count: u32) -> Limit {
    Limit {
        rate: Some(Rate::new(count, 3_600)),
        in_flight_max: None,
    }
}

fn in_flight(max: u32) -> Limit {
    Limit {
        rate: None,
        in_flight_max: Some(max),
    }
}

/// Tenants named by their numbers, with two messages each. Their lanes are created in that order.
fn with_tenants(count: usize, settings: &QueuePatch) -> Driver {
    let mut driver = Driver::new(QueueType::Standard);
    driver.patch(|patch| patch.clone_from(settings));
    let lanes = (0..count).map(|tenant| SendLane {
        slot: Slot(7),
        group: tenant.to_string(),
        items: vec![SendItem::default(); 2],
        block: Block::default(),
    });
    let send = SendBatch {
        version: driver.next_version(),
        idempotency: None,
        lanes: lanes.collect(),
    };
    driver.run(SOURCE, Operation::Send(send));
    driver
}

fn fair(per_key: Option<Limit>) -> QueuePatch {
    let mut settings = QueuePatch::default();
    settings.set_flag(Flag::FairGroups, true);
    settings.set_limits(Limit::default(), per_key);
    settings
}

impl Driver {
    fn ready_tenants(&self) -> Vec<&str> {
        let ready = &self.tables().index.queues[&SOURCE].ready;
        let group = |(_, lane)| &*self.tables().lanes[&lane].name.group;
        ready.iter().copied().map(group).collect()
    }
}

/// The lanes that each action on one tenant visits, with the number of tenants that are not ready after it.
fn visits_among(tenants: usize, per_key: Option<Limit>) -> Vec<(usize, usize)> {
    let actions: [fn(&mut QueuePatch); 6] = [
        |patch| patch.set_group_pause("0", Some(UNTIL_RESUMED)),
        |patch| patch.set_group_pause("0", None),
        |patch| patch.set_group_limit("0", in_flight(1)),
        |patch| patch.set_group_limit("0", in_flight(2)),
        |patch| patch.set_group_limit("0", hourly(1)),
        |patch| patch.set_group_limit("0", Limit::default()),
    ];
    let mut settings = fair(per_key);
    let mut driver = with_tenants(tenants, &settings);
    assert_eq!(driver.receive(SOURCE, 1).len(), 1);
    let mut results = Vec::new();
    for action in actions {
        action(&mut settings);
        driver.patch(|patch| patch.clone_from(&settings));
        results.push((driver.lane_visits, tenants - driver.ready_tenants().len()));
    }
    let step = PurgeWaiting {
        from: Position::MIN,
        messages_max: 100,
        includes_delayed: false,
    };
    let purged = driver.run(
        SOURCE,
        Operation::Control(ControlOp::PurgeGroup(step, "0".into())),
    );
    assert_eq!(purged, MessageReply::PurgedWaiting(1, None));
    results.push((driver.lane_visits, tenants - driver.ready_tenants().len()));
    results
}

#[test]
fn actions_on_one_tenant_cost_the_same_among_many() {
    for per_key in [None, Some(in_flight(5)), Some(hourly(5))] {
        let few = visits_among(3, per_key);
        assert_eq!(visits_among(300, per_key), few, "{per_key:?}");
        let (visits, held): (Vec<_>, Vec<_>) = few.into_iter().unzip();
        assert!(visits.iter().all(|count| *count > 0), "{visits:?}");
        assert_eq!(held, [1, 0, 1, 0, 0, 0, 1], "{per_key:?}");
    }
}

/// Replicas of all releases must agree on this order.
#[test]
fn freed_tenants_queue_up_by_bucket_and_then_by_lane() {
    for (per_key, expected) in [
        (Some(in_flight(5)), ["4", "0", "1", "2", "3", "5"]),
        (None, ["0", "1", "2", "3", "4", "5"]),
    ] {
        let mut settings = fair(per_key);
        for tenant in ["0", "1", "2", "3", "5"] {
            settings.set_group_pause(tenant, Some(UNTIL_RESUMED));
        }
        settings.set_group_limit("4", hourly(1));
        let mut driver = with_tenants(6, &settings);
        assert_eq!(driver.receive(SOURCE, 10).len(), 1);
        assert!(driver.ready_tenants().is_empty());
        driver.patch(|patch| *patch = fair(per_key));
        assert_eq!(driver.ready_tenants(), expected, "{per_key:?}");
    }
}

#[test]
fn new_rate_refills_the_bucket_of_a_tenant_without_lanes() {
    let mut driver = with_tenants(1, &fair(Some(hourly(2))));
    let leased = driver.receive(SOURCE, 10);
    driver.settle(&leased, SettleAction::Ack).unwrap();
    driver.apply(MessageCommand::Trim);
    assert_eq!(
        (
            driver.tables().lane_count(SOURCE),
            driver.tables().key_rates.len()
        ),
        (0, 1)
    );
    driver.patch(|patch| *patch = fair(Some(hourly(3))));
    driver.send("0", &[0; 5]);
    assert_eq!(driver.receive(SOURCE, 10).len(), 3);
}
