//! Random commands against a model of the payload store, with checkpoints cut along the way.

use std::collections::BTreeSet;

use xxhash_rust::xxh3::xxh3_64;

use super::*;

#[derive(Default)]
struct Payloads {
    stored: BTreeSet<(LaneId, Offset)>,
    pins: BTreeSet<(LaneId, Offset)>,
}

impl Payloads {
    fn follow(&mut self, driver: &mut Driver) {
        for change in driver.changes.drain(..) {
            match change {
                StoreChange::Stored {
                    lane,
                    offset_first,
                    count,
                    ..
                } => {
                    assert!((0..count).all(|n| self.stored.insert((lane, offset_first.plus(n.into())))));
                }
                StoreChange::HeadMoved { lane, head } => self
                    .stored
                    .retain(|at| at.0 != lane || at.1 >= head || self.pins.contains(at)),
                StoreChange::Pinned { lane, offset } => assert!(self.pins.insert((lane, offset))),
                StoreChange::Unpinned { lane, offset } => {
                    assert!(self.pins.remove(&(lane, offset)) && self.stored.remove(&(lane, offset)))
                }
                StoreChange::LaneDropped { lane } => {
                    self.stored.retain(|at| at.0 != lane);
                    self.pins.retain(|at| at.0 != lane);
                }
                other => panic!("{other:?}"),
            }
        }
        let tables = driver.tables();
        assert_eq!(self.pins, tables.pins().collect());
        for queue in [SOURCE, DLQ] {
            let messages = tables
                .lanes_by_age(queue, None)
                .flat_map(|(lane, _)| tables.messages_from(Position::start_of(lane)));
            let readable = messages.filter(|message| {
                self.stored
                    .contains(&(message.position.lane, message.position.offset))
            });
            assert_eq!(readable.count() as u64, tables.counts(queue).total());
        }
    }
}

fn step(driver: &mut Driver, leased: &mut Vec<Leased>, below: &mut impl FnMut(u32) -> u32) {
    match below(20) {
        0..=3 => {
            let delays: Vec<_> = (0..=below(12)).map(|_| below(40).saturating_sub(28)).collect();
            driver.send(&below(3).to_string(), &delays);
        }
        4..=8 => leased.extend(driver.receive(SOURCE, 1 + below(12))),
        9..=13 => {
            let chosen: Vec<_> = leased
                .iter()
                .rev()
                .take(30)
                .filter(|_| below(2) == 0)
                .copied()
                .collect();
            let actions = [
                SettleAction::Ack,
                NACK,
                SettleAction::Release,
                SettleAction::Visibility { seconds: below(3) },
            ];
            driver.settle_in(SOURCE, &chosen, &actions[below(4) as usize], below(4) == 0);
        }
        14 => driver.pass(below(40).into()),
        15 => driver.dead_letter(),
        16 => driver.change(SOURCE, |queue| queue.settings.dead_letter = policy(1 + below(3))),
        17 if below(5) == 0 => drop(driver.run(QueueId((1 + below(2)).into()), Operation::Purge)),
        17 if !leased.is_empty() => {
            let at = leased[leased.len() - 1].receipt.position;
            driver.expire(at.lane, at.offset.plus(below(9).into()));
        }
        _ => drop(driver.apply(MessageCommand::Trim)),
    }
}

#[test]
fn payloads_and_checkpoints_follow_random_commands() {
    for seed in 0..12u64 {
        let mut state = seed;
        let mut below = |bound: u32| {
            state = xxh3_64(&state.to_le_bytes());
            u32::try_from(state % u64::from(bound)).unwrap()
        };
        let mut driver = Driver::new(if seed % 2 == 0 {
            QueueType::Standard
        } else {
            QueueType::Fifo
        });
        let (mut payloads, mut leased, mut rows) = (Payloads::default(), Vec::new(), Vec::new());
        for round in 0..40 {
            let (digest, full) = (driver.machine.digest(), round % 8 == 0);
            driver.machine.begin_checkpoint(full);
            rows.retain(|_| !full);
            for rows_max in [1, 1, 2, 2, 3, 3, 5, 5, 8, 100_000] {
                step(&mut driver, &mut leased, &mut below);
                payloads.follow(&mut driver);
                rows.extend(driver.machine.checkpoint_step(rows_max).rows);
            }
            let mut restored = empty_machine();
            for (key, row) in rows.iter().cloned() {
                restored.load_row(key, row);
            }
            restored.finish_load().unwrap();
            assert_eq!(restored.digest(), digest, "seed {seed}, round {round}");
        }
        driver.delete(SOURCE);
        driver.delete(DLQ);
        driver.pass(600);
        driver.apply(MessageCommand::Trim);
        payloads.follow(&mut driver);
        assert!(payloads.stored.is_empty());
        assert_eq!(
            driver.tables().keys_after(None).count(),
            1,
            "only the lane counter stays"
        );
    }
}
