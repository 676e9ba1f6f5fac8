//! Chooses one leader to move. A pure function.
//!
//! A move must leave its target with clearly less load than its source had. That lowers the sum of the
//! squared loads, so under a steady load the moves end.

use laneway_core::ids::PartitionId;

use crate::cluster::load::{NodeLoad, PartitionLoad};

/// A move must help in this many samples in a row.
pub(super) const SAMPLES: usize = 6;

/// A node is busy above this multiple of the mean load.
const BUSY_RATIO: f64 = 1.25;

/// The most that the target may have afterwards, as a share of the source's load.
const TARGET_SHARE_MAX: f64 = 0.8;

/// A smaller share of the source's load is not worth a transfer.
const RELIEF_SHARE_MIN: f64 = 0.05;

/// This many bytes weigh as much as a command, so that large batches count.
const COMMAND_BYTES: f64 = 4096.0;

#[derive(Clone, Copy, Debug)]
pub(super) struct Move {
    pub(super) partition: PartitionId,
    pub(super) from: u16,
    pub(super) to: u16,
}

/// The samples list only nodes that may lead, and as voters only those to which a partition may move.
pub(super) fn plan(samples: &[Vec<NodeLoad>], floor: f64) -> Option<Move> {
    let newest = samples.get(SAMPLES - 1)?;
    let totals: Vec<Vec<f64>> = samples
        .iter()
        .map(|nodes| nodes.iter().map(total).collect())
        .collect();
    let mut moves = Vec::new();
    for NodeLoad { node: from, led } in newest {
        for (&partition, load) in led {
            for &to in &load.voters {
                let candidate = Move {
                    partition,
                    from: *from,
                    to,
                };
                let each = samples.iter().zip(&totals);
                let sum: Option<f64> = each
                    .map(|(nodes, totals)| gain(candidate, nodes, totals, floor))
                    .sum();
                moves.extend(sum.map(|sum| (sum, candidate)));
            }
        }
    }
    let (_, best) = moves.into_iter().max_by(|a, b| a.0.total_cmp(&b.0))?;
    Some(best)
}

/// Half the fall in the sum of the squared loads, or `None` if this sample does not justify the move.
fn gain(candidate: Move, nodes: &[NodeLoad], totals: &[f64], floor: f64) -> Option<f64> {
    let index_of = |node| nodes.iter().position(|load| load.node == node);
    let from = index_of(candidate.from)?;
    let load = nodes[from].led.get(&candidate.partition)?;
    let source = totals[from];
    let target = totals[index_of(candidate.to)?] + weight(load);
    let mean = totals.iter().sum::<f64>() / totals.len() as f64;
    // A standard queue's traffic would go to the source's other partitions.
    let relief = weight(load) * (1.0 - load.spread_commands / load.commands.max(f64::EPSILON));
    let is_busy = source > floor.max(mean * BUSY_RATIO);
    let helps = relief >= source * RELIEF_SHARE_MIN && target <= source * TARGET_SHARE_MAX;
    (is_busy && helps).then_some(relief * (source - target))
}

fn total(node: &NodeLoad) -> f64 {
    node.led.values().map(weight).sum()
}

fn weight(load: &PartitionLoad) -> f64 {
    load.commands + load.bytes / COMMAND_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For each node, the commands per second of its partitions.
    type Rates<'a> = [&'a [u32]; 3];

    const THREE_HOT: Rates = [&[900, 900, 900], &[], &[]];

    fn sample(rates: Rates, edit: fn(&mut PartitionLoad)) -> Vec<NodeLoad> {
        let load = |rate: &u32| {
            let mut load = PartitionLoad {
                commands: f64::from(*rate),
                voters: vec![1, 2, 3],
                ..PartitionLoad::default()
            };
            edit(&mut load);
            load
        };
        let node = |(node, rates): (u16, &[u32])| NodeLoad {
            node,
            led: (node * 100..)
                .map(PartitionId)
                .zip(rates.iter().map(load))
                .collect(),
        };
        (1..).zip(rates).map(node).collect()
    }

    /// The number of moves under a steady load, and the sorted loads after them.
    fn settle(mut nodes: Vec<NodeLoad>) -> (usize, Vec<f64>) {
        let mut moves = 0;
        while let Some(Move { partition, from, to }) = plan(&vec![nodes.clone(); SAMPLES], 200.0) {
            let load = nodes[usize::from(from) - 1].led.remove(&partition).unwrap();
            nodes[usize::from(to) - 1].led.insert(partition, load);
            moves += 1;
            assert!(moves < 10, "leaders oscillate");
        }
        let mut totals: Vec<_> = nodes.iter().map(total).collect();
        totals.sort_by(f64::total_cmp);
        (moves, totals)
    }

    #[test]
    fn steady_loads_settle() {
        let cases: [(&str, Rates, usize, [u32; 3]); 9] = [
            ("three hot", THREE_HOT, 2, [900, 900, 900]),
            ("two hot", [&[900, 900], &[300], &[10]], 1, [300, 900, 910]),
            ("one hot", [&[900, 5], &[5], &[0]], 0, [0, 5, 905]),
            ("one hot, one warm", [&[900, 200], &[], &[]], 1, [0, 200, 900]),
            (
                "even",
                [&[500, 500], &[450, 500], &[550, 500]],
                0,
                [950, 1000, 1050],
            ),
            (
                "four on three nodes",
                [&[550, 520], &[450], &[500]],
                0,
                [450, 500, 1070],
            ),
            (
                "near the mean",
                [&[1100, 100], &[1100], &[700]],
                0,
                [700, 1100, 1200],
            ),
            ("light", [&[60, 60, 60], &[], &[]], 0, [0, 0, 180]),
            ("idle", [&[0, 0], &[0], &[]], 0, [0, 0, 0]),
        ];
        for (name, rates, moves, totals) in cases {
            let wanted = (moves, totals.map(f64::from).to_vec());
            assert_eq!(settle(sample(rates, |_| {})), wanted, "{name}");
        }
    }

    #[test]
    fn moves_depend_on_the_voters_and_the_kind_of_load() {
        let moves = |edit| settle(sample(THREE_HOT, edit)).0;
        assert_eq!(moves(|load| load.voters.clear()), 0, "pinned");
        assert_eq!(moves(|load| load.voters = vec![1, 2, 4]), 1, "node 4 is down");
        assert_eq!(moves(|load| load.spread_commands = 900.0), 0, "a standard queue");
        assert_eq!(
            moves(|load| (load.commands, load.bytes) = (5.0, 5e6)),
            2,
            "batches"
        );
    }

    #[test]
    fn load_must_last_through_every_sample() {
        let steady = vec![sample(THREE_HOT, |_| {}); SAMPLES];
        assert!(plan(&steady, 200.0).is_some());
        assert!(plan(&steady[1..], 200.0).is_none());
        for at in 0..SAMPLES {
            let mut hopping = steady.clone();
            hopping[at] = sample([&[0, 0, 0], &[900, 900, 900], &[]], |_| {});
            assert!(plan(&hopping, 200.0).is_none(), "sample {at}");
        }
    }
}
