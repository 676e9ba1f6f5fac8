use bytes::Bytes;

use super::controls::{pass, reload};
use super::split::{SPLIT, child_of, name_in};
use super::*;
use crate::controls::ControlCommand;
use crate::history::*;
use crate::memory::Growth;
use AckStatus::{Completed, Failed};

fn command(command: HistoryCommand) -> Command {
    Command::Controls(ControlCommand::History(command))
}

fn enabled() -> Driver {
    let mut driver = Driver::new();
    driver.apply(command(HistoryCommand::Enable));
    driver
}

fn describe(lane: LaneId, lease: u128, stack: &str) -> Command {
    let attempt = Attempt::Lane {
        lane,
        group: GROUP.to_owned(),
        lease: LeaseId(lease),
        offset: Offset(0),
    };
    let details = Details {
        class: "KeyError".to_owned(),
        stack: Bytes::copy_from_slice(stack.as_bytes()),
    };
    command(HistoryCommand::Describe(attempt, details))
}

/// Delivers the first message, and settles it with `status`.
fn fail(driver: &mut Driver, lane: LaneId, lease: u128, status: AckStatus, stack: Option<&str>) {
    driver.claim_lane(lease, lane);
    if let Some(stack) = stack {
        driver.apply(describe(lane, lease, stack));
    }
    let mut ack = ack_of(lane, Some(lease), &[(status, 0)]);
    ack.items[0].error = Some(format!("e{lease}"));
    driver.ack_with(ack);
}

fn shown(driver: &Driver, key: HistoryKey) -> Vec<String> {
    let show = |failure: &Failure| match &failure.cause {
        Cause::Expired => format!("{} expired", failure.attempt),
        Cause::Reported { error, details } => {
            let stack = String::from_utf8_lossy(&details.stack);
            format!("{} {error} {} {stack}", failure.attempt, details.class)
                .trim()
                .to_owned()
        }
    };
    driver.machine.history(key).iter().map(show).collect()
}

fn head(lane: LaneId) -> HistoryKey {
    HistoryKey::in_lane(lane, GROUP, Offset(0))
}

fn letter(driver: &Driver) -> DeadLetter {
    driver.machine.dead_letters(Some(QUEUE)).next().unwrap().clone()
}

#[test]
fn nothing_is_recorded_before_histories_are_enabled() {
    let mut driver = Driver::new();
    let lane = driver.push("a", 1);
    fail(&mut driver, lane, 1, Failed, Some("s"));
    driver.claim_lane(2, lane);
    pass(&mut driver, 10_000);
    assert!(!driver.machine.tables.controls.has_histories());
}

#[test]
fn a_dead_letter_keeps_the_last_failures_and_the_latest_stack() {
    let mut driver = enabled();
    driver.put_queue(1, |settings| settings.retry_limit = 10);
    let lane = driver.push(&name_in(SPLIT.child), 1);
    fail(&mut driver, lane, 1, Failed, None);
    fail(&mut driver, lane, 2, Failed, Some("old"));
    driver.claim_lane(3, lane);
    pass(&mut driver, 10_000);
    fail(&mut driver, lane, 4, Failed, Some("new"));
    reload(&mut driver);
    let mut child = child_of(&mut driver);
    assert!(!driver.machine.tables.controls.has_histories());
    fail(&mut child, lane, 5, Failed, None);
    fail(&mut child, lane, 6, AckStatus::DeadLetter, None);

    let row = letter(&child);
    assert_eq!(row.reason, "e6");
    assert_eq!(
        shown(&child, HistoryKey::DeadLetter(lane, row.id)),
        ["2 e2 KeyError", "3 expired", "4 e4 KeyError new", "5 e5", "6 e6"]
    );
    assert!(shown(&child, head(lane)).is_empty());
    child.machine.check_gauge();
    child.apply(Command::DeleteDeadLetter(DeleteDeadLetter {
        request: None,
        id: row.id,
    }));
    assert!(!child.machine.tables.controls.has_histories());
}

#[test]
fn details_belong_to_their_own_delivery() {
    let mut driver = enabled();
    let lane = driver.push("a", 1);
    fail(&mut driver, lane, 1, AckStatus::Retry, Some("returned"));
    driver.claim_lane(2, lane);
    driver.apply_idle(describe(lane, 1, "late"));
    driver.ack(lane, Some(2), &[(Failed, 0)]);
    assert_eq!(shown(&driver, head(lane)), ["2"]);
}

#[test]
fn a_history_ends_with_its_message_group_or_queue() {
    let endings: [fn(&mut Driver, LaneId); 3] = [
        |driver, lane| fail(driver, lane, 2, Completed, None),
        |driver, _| {
            driver.apply(Command::DeleteGroup(DeleteGroup {
                queue: QUEUE,
                group: GROUP.to_owned(),
                version: driver.next_version(),
            }));
        },
        |driver, _| {
            driver.delete_queue(QUEUE);
            driver.apply(Command::Sweep(Sweep { rows_max: 10 }));
        },
    ];
    for end in endings {
        let mut driver = enabled();
        let lane = driver.push("a", 1);
        fail(&mut driver, lane, 1, Failed, Some("s"));
        assert_eq!(shown(&driver, head(lane)), ["1 e1 KeyError s"]);
        end(&mut driver, lane);
        assert!(!driver.machine.tables.controls.has_histories());
    }
}

#[test]
fn histories_are_charged_and_the_oldest_of_a_queue_give_way() {
    let mut driver = enabled();
    let stack = "x".repeat(STACK_BYTES_MAX);
    let lanes: Vec<_> = (0..2_000).map(|lane| driver.push(&lane.to_string(), 1)).collect();
    let before = driver.machine.measure_memory();
    for (lease, &lane) in (1..).zip(&lanes) {
        fail(&mut driver, lane, lease, Failed, Some(&stack));
    }
    let is_kept = |lane: &&LaneId| !driver.machine.history(head(**lane)).is_empty();
    let kept = lanes.iter().rev().take_while(is_kept).count();
    assert_eq!(kept, lanes.iter().filter(is_kept).count());
    assert!(
        (900..=HISTORIES_BYTES_MAX / STACK_BYTES_MAX).contains(&kept),
        "{kept}"
    );
    assert!(driver.machine.measure_memory() - before > (kept * STACK_BYTES_MAX) as u64);
    let growth = driver.machine.growth(&describe(lanes[0], 1, &stack));
    assert!(matches!(growth, Growth::New(bytes) if bytes > STACK_BYTES_MAX as u64));
}
