//! Scenarios that begin with a backlog of quick jobs.

use std::time::Duration;

use super::application::{Action, Event, Limit, Plan, Scenario};
use super::broker::{Broker, State};
use super::network::Fault;
use super::seconds;

const QUICK: usize = 100;

fn quick() -> Plan {
    Plan {
        takes: Duration::from_millis(2),
        has_result: true,
        ..Plan::default()
    }
}

/// One handler gets the backlog, and then `rest`.
fn backlog(rest: &[Plan]) -> Scenario {
    Scenario {
        concurrency: 1,
        ..Scenario::new([&[quick(); QUICK], rest].concat())
    }
}

fn count(broker: &Broker, verb: &str) -> usize {
    broker.requests.iter().filter(|sent| *sent == verb).count()
}

#[test]
fn quick_jobs_share_their_requests() {
    let broker = Scenario::new(vec![
        Plan {
            takes: Duration::ZERO,
            ..quick()
        };
        500
    ])
    .run();
    assert!(broker.requests.len() < 100, "{:?}", broker.requests);
    assert!(broker.jobs.iter().all(|job| job.deliveries == 1));
}

#[test]
fn without_prefetch_each_result_goes_with_the_next_receive() {
    let broker = Scenario {
        configure: |worker| worker.prefetch(0),
        ..backlog(&[])
    }
    .run();
    assert_eq!((broker.leased_max, count(&broker, "ack")), (1, 0));
}

#[test]
fn a_refused_receive_loses_no_outcome() {
    let faults =
        [Fault::SmallProxy, Fault::Overloaded, Fault::LowDisk].map(|fault| Event::Fault(fault, seconds(3)));
    for event in faults {
        let mut scenario = backlog(&[]);
        scenario.events.push((Duration::from_millis(100), event));
        for job in scenario.run().jobs {
            assert_eq!(
                (job.state, job.history.starts),
                (State::Succeeded, 1),
                "{event:?}"
            );
        }
    }
}

#[test]
fn a_crash_ends_no_job_that_has_not_started() {
    for limit in [Limit::Sent(1), Limit::DeclaredOne, Limit::Sent(5)] {
        let mut rest = [Plan { limit, ..quick() }; 20];
        rest[0] = Plan {
            action: Action::Crash,
            ..quick()
        };
        for (index, job) in backlog(&rest).run().jobs.iter().enumerate() {
            assert_eq!(job.state == State::Dead, index == QUICK, "{job:?}");
        }
    }
}

#[test]
fn a_job_behind_a_slow_one_is_released_and_can_be_cancelled() {
    let slow = Plan {
        takes: seconds(5),
        ..quick()
    };
    for first in [
        slow,
        Plan {
            action: Action::Block,
            ..quick()
        },
    ] {
        let broker = backlog(&[first, slow, slow])
            .after(1, Event::Cancel(QUICK + 1))
            .run();
        let [.., cancelled, released] = &broker.jobs[..] else {
            unreachable!()
        };
        assert_eq!((cancelled.deliveries, cancelled.history.starts), (1, 0));
        assert_eq!((released.deliveries, released.attempts), (2, 1));
    }
}
