use super::*;
use crate::controls::ControlCommand;
use crate::history::{Attempt, Cause, Details, HistoryCommand, HistoryKey};

fn apply(driver: &mut Driver, command: HistoryCommand) {
    driver
        .machine
        .apply(Command::Controls(ControlCommand::History(command)));
}

fn enabled() -> Driver {
    let mut driver = Driver::new(QueueType::Standard);
    apply(&mut driver, HistoryCommand::Enable);
    driver.send("", &[0]);
    driver
}

fn causes(driver: &Driver, leased: &[Leased]) -> Vec<Cause> {
    let key = HistoryKey::of_message(leased[0].receipt.position);
    let failures = driver.machine.history(key).iter();
    failures.map(|failure| failure.cause.clone()).collect()
}

#[test]
fn nacks_and_expired_visibility_timeouts_are_recorded() {
    let mut driver = enabled();
    let leased = driver.receive(SOURCE, 1);
    let details = Details {
        class: "TypeError".to_owned(),
        stack: "at f".into(),
    };
    let attempt = Attempt::Message(SOURCE, leased[0].receipt);
    apply(&mut driver, HistoryCommand::Describe(attempt, details.clone()));
    let nack = SettleAction::Nack {
        delay_seconds: None,
        error: Some("€".repeat(100)),
    };
    driver.settle(&leased, nack).unwrap();
    // The delivery has ended, so this is no further failure.
    driver.settle_in(SOURCE, &leased, &NACK, true);
    driver.receive(SOURCE, 1);
    driver.pass(3_600);
    let error = "€".repeat(85);
    assert_eq!(
        causes(&driver, &leased),
        [Cause::Reported { error, details }, Cause::Expired]
    );
    driver.machine.check_gauge();
}

#[test]
fn a_history_ends_with_its_message() {
    let endings: [fn(&mut Driver); 3] = [
        |driver| {
            let leased = driver.receive(SOURCE, 1);
            driver.settle(&leased, SettleAction::Ack).unwrap();
        },
        |driver| {
            let leased = driver.receive(SOURCE, 1);
            driver.settle(&leased, NACK).unwrap();
            driver.dead_letter();
        },
        |driver| {
            driver.run(SOURCE, Operation::Purge);
            driver.apply(MessageCommand::Trim);
        },
    ];
    for end in endings {
        let mut driver = enabled();
        let leased = driver.receive(SOURCE, 1);
        driver.settle(&leased, NACK).unwrap();
        assert_eq!(causes(&driver, &leased).len(), 1);
        end(&mut driver);
        assert!(!driver.machine.tables.controls.has_histories());
    }
}
