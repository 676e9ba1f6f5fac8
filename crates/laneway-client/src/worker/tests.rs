//! Runs the real worker on a paused clock against a scripted broker, and checks the rules of
//! `docs/workers.md`. `LANEWAY_TEST_SEED=42` runs one seed, and `LANEWAY_TEST_SEED=0..5000` a range.

mod application;
mod broker;
pub(crate) mod network;
mod prefetch;
mod programs;
mod rules;

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use application::{Action, Event, Limit, Plan, Scenario};
use network::Fault;

const HANDLER_TIMEOUT: Duration = seconds(50);

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

#[test]
fn seeded_scenarios_keep_the_rules() {
    for seed in seeds() {
        let result = std::panic::catch_unwind(|| draw(&mut StdRng::seed_from_u64(seed)).run());
        assert!(result.is_ok(), "replay with LANEWAY_TEST_SEED={seed}");
    }
}

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("LANEWAY_TEST_SEED") else {
        return 0..24;
    };
    let number = |text: &str| text.parse().expect("LANEWAY_TEST_SEED is a number or a range");
    match text.split_once("..") {
        Some((first, end)) => number(first)..number(end),
        None => number(&text)..number(&text) + 1,
    }
}

fn pick<T: Copy>(random: &mut StdRng, choices: &[T]) -> T {
    *choices.choose(random).unwrap()
}

fn draw(random: &mut StdRng) -> Scenario {
    let mut scenario = Scenario::new((0..24).map(|_| draw_job(random)));
    scenario.configure = |worker| worker.timeout(HANDLER_TIMEOUT);
    if random.random_ratio(1, 10) {
        // Rule 7 covers handlers that block the runtime only at the default concurrency.
        scenario.concurrency = 1;
        for job in &mut scenario.jobs[..12] {
            job.action = Action::Block;
        }
    } else {
        scenario.concurrency = pick(random, &[1, 4, 8, 32]);
        for job in &mut scenario.jobs[..pick(random, &[0, 0, 1, 2])] {
            job.action = Action::Crash;
            job.takes = job.takes.min(seconds(3));
        }
        for _ in 0..6 {
            let pause = Duration::from_millis(random.random_range(0..12_000));
            scenario.events.push((pause, draw_event(random)));
        }
    }
    if random.random() {
        add_backlog(random, &mut scenario);
    }
    // Only a later version of the application knows the new jobs.
    scenario.events.push((seconds(1), Event::Deploy));
    scenario
}

/// Puts quick jobs first, so that the other jobs and the first event meet a worker that prefetches.
fn add_backlog(random: &mut StdRng, scenario: &mut Scenario) {
    let quick = Plan {
        takes: Duration::from_millis(pick(random, &[0, 2, 10])),
        has_result: random.random(),
        ..Plan::default()
    };
    scenario.jobs.splice(..0, [quick; 80]);
    for (_, event) in &mut scenario.events {
        if let Event::Cancel(index) = event {
            *index += 80;
        }
    }
    if let Some((pause, _)) = scenario.events.first_mut() {
        *pause = Duration::from_millis(random.random_range(10..100));
    }
}

fn draw_job(random: &mut StdRng) -> Plan {
    use Action::{DeadLetter, Fail, Hang, Panic, Postpone, RetryAfter, Return, Sleep};
    let action = pick(
        random,
        &[Fail, Panic, RetryAfter, Postpone, Sleep, DeadLetter, Hang],
    );
    Plan {
        action: pick(random, &[Return, action]),
        sent_at: seconds(pick(random, &[0, 0, 10, 30, 60])),
        takes: Duration::from_millis(pick(random, &[0, 50, 3_000, 9_000, 45_000])),
        limit: pick(
            random,
            &[
                Limit::Queue,
                Limit::Queue,
                Limit::Sent(1),
                Limit::Sent(2),
                Limit::DeclaredOne,
            ],
        ),
        child: None,
        has_group: random.random_ratio(1, 6),
        is_unique: random.random_ratio(1, 4),
        is_new: random.random_ratio(1, 8),
        has_progress: random.random_ratio(1, 3),
        has_result: random.random(),
        has_memos: random.random_ratio(1, 4),
    }
}

fn draw_event(random: &mut StdRng) -> Event {
    use Fault::{CutOff, Late, Lost, LowDisk, NoQuorum, Overloaded, Silent, SmallProxy};
    match random.random_range(0..10) {
        0 => Event::Deploy,
        1 => Event::Cancel(random.random_range(0..24)),
        2 => Event::Concurrency(random.random_range(1..16)),
        3..7 => Event::Fault(
            pick(random, &[Overloaded, NoQuorum, Lost, Late, Silent]),
            seconds(3),
        ),
        _ => Event::Fault(
            pick(random, &[NoQuorum, CutOff, LowDisk, SmallProxy]),
            seconds(40),
        ),
    }
}
