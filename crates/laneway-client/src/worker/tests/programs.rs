//! Fixed scenarios, which expect more than the rules do.

use std::time::Duration;

use super::application::{Action, Event, Limit, Plan, Scenario};
use super::broker::State::{self, Dead, Succeeded};
use super::network::Fault;
use super::seconds;

fn job(takes_seconds: u64, limit: Limit) -> Plan {
    Plan {
        takes: seconds(takes_seconds),
        limit,
        ..Plan::default()
    }
}

/// The final state of each job, and how often it started.
fn ends(scenario: Scenario) -> Vec<(State, u32)> {
    scenario
        .run()
        .jobs
        .iter()
        .map(|job| (job.state, job.history.starts))
        .collect()
}

#[test]
fn only_the_job_that_crashes_is_a_dead_letter() {
    // A neighbour loses attempts until the isolation covers both its run and the crash.
    for (crashing, has_group, takes, limit, attempts_max) in [
        (0, false, 500, 10, 3),
        (0, false, 2_000, 3, 3),
        (5, false, 2_000, 3, 3),
        (1, true, 5_000, 10, 5),
        (3, false, 40_000, 10, 5),
    ] {
        let takes = Duration::from_millis(takes);
        let mut jobs = vec![
            Plan {
                has_group,
                sent_at: seconds(1),
                takes,
                limit: Limit::Sent(limit),
                ..Plan::default()
            };
            8
        ];
        jobs[crashing] = Plan {
            action: Action::Crash,
            // The model has no jitter, so a crash on a whole second would always hit the deferred jobs.
            takes: takes / 3,
            limit: Limit::Queue,
            ..jobs[0]
        };
        // After a job without a group, one receive brings several of the group.
        jobs.extend((0..40).map(|index| Plan {
            sent_at: seconds(10 * index),
            ..Plan::default()
        }));
        let mut scenario = Scenario::new(jobs);
        scenario.concurrency = 64;
        for (index, job) in scenario.run().jobs.iter().enumerate() {
            assert_eq!(job.state == Dead, index == crashing, "{job:?}");
            // A later job can be on its way to the worker during any crash.
            assert!(
                index == crashing || index >= 8 || job.attempts <= attempts_max,
                "{job:?}"
            );
        }
    }
}

#[test]
fn concurrency_is_full_after_one_kill() {
    let scenario = Scenario::new([job(5, Limit::Sent(2)); 8]).after(1, Event::Kill);
    assert_eq!(scenario.run().running_max, 8);
}

#[test]
fn other_jobs_run_beside_a_suspect() {
    let mut jobs = [Plan {
        sent_at: seconds(100),
        ..job(5, Limit::Queue)
    }; 8];
    jobs[0] = job(200, Limit::Queue);
    let scenario = Scenario::new(jobs).after(1, Event::Kill).after(35, Event::Kill);
    assert_eq!(scenario.run().running_max, 8);
}

#[test]
fn a_suspect_and_a_last_attempt_can_wait_for_each_other() {
    for parent in [0, 1] {
        let mut jobs = [job(20, Limit::Queue), job(1, Limit::Sent(1))];
        jobs[parent].child = Some(1 - parent);
        // The suspect comes back after about 62 s, and the parent starts first.
        jobs[1].sent_at = seconds([70, 50][parent]);
        let scenario = Scenario::new(jobs).after(1, Event::Kill).after(35, Event::Kill);
        assert_eq!(ends(scenario), [(Succeeded, 3), (Succeeded, 1)]);
    }
}

#[test]
fn innocent_suspects_run_side_by_side() {
    let scenario = Scenario::new([job(20, Limit::Queue); 8]);
    let broker = scenario.after(1, Event::Kill).after(35, Event::Kill).run();
    assert!(broker.jobs.iter().all(|job| job.history.starts == 3));
    assert_eq!(broker.running_max, 8);
}

#[test]
fn twelve_long_jobs_resume_within_15_seconds_after_three_lost_workers() {
    let mut scenario = Scenario::new([job(200, Limit::Queue); 12]);
    scenario.concurrency = 12;
    // The fourth kill ends the measurement: the leases have expired 30 s after the third.
    let scenario = scenario
        .after(1, Event::Kill)
        .after(35, Event::Kill)
        .after(50, Event::Kill);
    assert_eq!(
        scenario
            .after(45, Event::Kill)
            .run()
            .jobs
            .iter()
            .map(|job| job.history.starts)
            .min(),
        Some(5)
    );
}

#[test]
fn a_cancel_stops_a_handler_within_a_second() {
    // The handler would return 1.1 s after the cancel, long before its first renewal.
    let plan = Plan {
        takes: Duration::from_millis(3_100),
        ..Plan::default()
    };
    let broker = Scenario::new([plan; 2]).after(2, Event::Cancel(0)).run();
    assert_eq!(
        Vec::from_iter(broker.jobs.iter().map(|job| job.history.returns)),
        [0, 1]
    );
    // One for each job that becomes due, and one after the cancel.
    assert!(
        broker.requests.iter().filter(|verb| *verb == "watch").count() <= 3,
        "{:?}",
        broker.requests
    );
}

#[test]
fn quick_jobs_are_not_watched() {
    let plan = Plan {
        takes: Duration::from_millis(400),
        ..Plan::default()
    };
    assert!(
        !Scenario::new([plan; 50])
            .run()
            .requests
            .contains(&"watch".to_owned())
    );
}

#[test]
fn only_a_job_that_had_started_is_released_as_interrupted() {
    let postponed = Plan {
        action: Action::Postpone,
        ..Plan::default()
    };
    let broker = Scenario::new([job(40, Limit::Queue), postponed])
        .after(1, Event::Deploy)
        .run();
    assert_eq!(
        Vec::from_iter(broker.jobs.iter().map(|job| job.interruptions)),
        [1, 0]
    );
}

#[test]
fn a_thousand_handlers_wait_at_once_after_a_stall() {
    let mut scenario = Scenario::new(vec![job(1, Limit::Queue); 1_001]);
    scenario.jobs[0] = Plan {
        action: Action::Block,
        ..Plan::default()
    };
    scenario.concurrency = 1_000;
    assert_eq!(scenario.run().running_max, 1_000);
}

#[test]
fn the_default_worker_runs_each_blocking_job_once() {
    let mut scenario = Scenario::new(
        [Plan {
            action: Action::Block,
            ..Plan::default()
        }; 40],
    );
    scenario.concurrency = 1;
    assert_eq!(ends(scenario), [(Succeeded, 1); 40]);
}

#[test]
fn deploys_restart_a_long_job_unless_it_has_one_attempt() {
    let jobs = [Limit::Sent(2), Limit::Sent(1), Limit::DeclaredOne].map(|limit| job(600, limit));
    let scenario = Scenario::new(jobs)
        .after(5, Event::Deploy)
        .after(5, Event::Deploy);
    assert_eq!(ends(scenario), [(Succeeded, 3), (Dead, 1), (Dead, 1)]);
}

#[test]
fn a_deploy_on_a_low_disk_releases_a_job_whose_progress_is_refused() {
    let scenario = Scenario::new([Plan {
        has_progress: true,
        ..job(100, Limit::Sent(2))
    }]);
    let scenario = scenario
        .after(1, Event::Begin(Fault::LowDisk))
        .after(50, Event::Deploy);
    let job = &scenario.run().jobs[0];
    assert_eq!((job.state, job.attempts), (Succeeded, 1));
}

#[test]
fn a_deploy_releases_an_only_attempt_that_still_waits_in_middleware() {
    let mut scenario = Scenario::new([job(0, Limit::Sent(1))]).after(1, Event::Deploy);
    scenario.add_middleware = |cluster| {
        cluster.around_handlers(async |message, next| {
            tokio::time::sleep(seconds(60)).await;
            next.run(message).await
        })
    };
    assert_eq!(ends(scenario), [(Succeeded, 1)]);
}

#[test]
fn a_unique_job_that_hangs_is_retried() {
    let mut scenario = Scenario::new([Plan {
        action: Action::Hang,
        is_unique: true,
        ..Plan::default()
    }]);
    scenario.configure = |worker| worker.timeout(seconds(2));
    assert_eq!(ends(scenario), [(Succeeded, 2)]);
}

#[test]
fn an_unknown_job_waits_for_a_deploy_but_not_for_ever() {
    let scenario = || Scenario {
        configure: |worker| worker.retry_delay(seconds(0)),
        ..Scenario::new([Plan {
            is_new: true,
            ..job(0, Limit::Sent(1))
        }])
    };
    assert_eq!(ends(scenario().after(60, Event::Deploy)), [(Succeeded, 1)]);
    assert_eq!(ends(scenario()), [(Dead, 0)]);
}

#[test]
fn a_lost_delivery_does_not_use_the_only_declared_attempt() {
    let scenario = Scenario::new([Plan {
        sent_at: seconds(2),
        ..job(0, Limit::DeclaredOne)
    }])
    .after(1, Event::Begin(Fault::Silent))
    .after(2, Event::Fault(Fault::CutOff, seconds(40)));
    assert_eq!(ends(scenario), [(Succeeded, 1)]);
}

#[test]
fn an_only_attempt_outlasts_an_outage() {
    let scenario =
        Scenario::new([job(60, Limit::Sent(1))]).after(1, Event::Fault(Fault::NoQuorum, seconds(40)));
    assert_eq!(ends(scenario), [(Succeeded, 1)]);
}

#[test]
fn a_unique_only_attempt_is_cancelled_when_its_worker_is_cut_off() {
    let scenario = Scenario::new([Plan {
        is_unique: true,
        ..job(35, Limit::Sent(1))
    }]);
    let broker = scenario.after(1, Event::Fault(Fault::CutOff, seconds(40))).run();
    assert_eq!(broker.jobs[0].history.returns, 0);
}

#[test]
fn a_sleep_survives_an_outage_and_a_low_disk() {
    for fault in [Fault::NoQuorum, Fault::LowDisk] {
        let other = job(2, Limit::Sent(1));
        let scenario = Scenario::new([
            Plan {
                action: Action::Sleep,
                ..other
            },
            other,
        ]);
        assert_eq!(
            ends(scenario.after(1, Event::Fault(fault, seconds(40)))),
            [(Succeeded, 2), (Succeeded, 1)]
        );
    }
}

#[test]
fn refused_results_delay_no_other_ack() {
    let jobs = (0..8).map(|index| Plan {
        has_result: index % 2 == 0,
        ..job(2, Limit::Queue)
    });
    let scenario = Scenario::new(jobs).after(1, Event::Fault(Fault::LowDisk, seconds(40)));
    assert_eq!(ends(scenario), [(Succeeded, 1); 8]);
}

#[test]
fn the_last_progress_of_a_success_is_stored() {
    let broker = Scenario::new([Plan {
        has_progress: true,
        ..Plan::default()
    }])
    .run();
    assert_eq!(broker.jobs[0].progress, 100);
}

#[test]
fn a_job_succeeds_although_its_progress_is_refused() {
    let scenario = Scenario::new([Plan {
        has_progress: true,
        ..job(2, Limit::Queue)
    }]);
    assert_eq!(
        ends(scenario.after(0, Event::Begin(Fault::LowDisk))),
        [(Succeeded, 1)]
    );
}

#[test]
fn an_explicit_retry_delay_replaces_only_the_default_policy() {
    for (is_explicit, backoff_seconds_max, delay) in
        [(false, 3600, None), (true, 900, None), (true, 3600, Some(0))]
    {
        let mut scenario = Scenario::new([Plan {
            action: Action::Fail,
            ..Plan::default()
        }]);
        scenario.backoff_seconds_max = backoff_seconds_max;
        if is_explicit {
            scenario.configure = |worker| worker.retry_delay(seconds(0));
        }
        assert_eq!(scenario.run().jobs[0].nack_delay, delay);
    }
}
