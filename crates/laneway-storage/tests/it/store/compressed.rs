//! Compressed blocks: their codec, and how the payload store counts, reads and copies them.

use bytes::Bytes;
use laneway_core::ids::Offset;
use laneway_storage::check_backlog_bytes;
use laneway_storage::codec::{
    BlockSummary, Frame, compress, compress_block, decompress_block, frames, is_compressed, is_repetitive,
    push_frame,
};
use laneway_storage::payload::PayloadOptions;
use proptest::prelude::*;

use super::formats::file;
use super::payload::{Action, action, run};
use super::world::{COLD, OPTIONS, Op, SPILLING, World, cases};
use crate::golden::read_golden;

/// Blocks must be long enough to compress.
fn with_long_blocks(options: PayloadOptions) -> PayloadOptions {
    PayloadOptions {
        block_bytes_max: 4096,
        ..options
    }
}

fn block(messages: impl IntoIterator<Item = (String, Vec<u8>)>) -> Bytes {
    let mut block = Vec::new();
    for (id, payload) in messages {
        push_frame(&mut block, &id, None, None, &payload);
    }
    block.into()
}

fn orders(count: usize, id: fn(usize) -> String) -> Bytes {
    let order = |n| format!(r#"{{"order":{n},"status":"paid","currency":"EUR"}}"#);
    block((0..count).map(|n| (id(n), order(n).into())))
}

fn noise(bytes: usize) -> Vec<u8> {
    let words = (0..bytes as u64).flat_map(|n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()).to_le_bytes());
    words.take(bytes).collect()
}

fn read(block: &Bytes) -> Vec<Frame> {
    frames(block).collect::<Result<_, _>>().unwrap()
}

/// A compressed frame whose header says what the caller wants.
fn forged(flags: u8, frames: u16, plain_bytes: usize, plain: &[u8]) -> Bytes {
    let zstd = compress(plain).unwrap();
    let header = [
        &[flags][..],
        &frames.to_le_bytes(),
        &(plain_bytes as u32).to_le_bytes(),
    ]
    .concat();
    let length = ((header.len() + zstd.len()) as u32).to_le_bytes();
    [&length[..], &header, &zstd].concat().into()
}

#[test]
fn compressed_block_is_golden() {
    let plain = orders(2_000, |n| format!("order-{n}"));
    let kept: Bytes = read_golden("compressed-block-1.bin", &compress_block(&plain).unwrap()).into();
    assert!(is_compressed(&kept) && kept.len() < plain.len() / 4);
    assert_eq!(read(&kept), read(&plain));
    assert_eq!(decompress_block(&kept).unwrap(), plain);
}

#[test]
fn summary_has_the_plain_length_and_misses_no_id() {
    let ids: [fn(usize) -> String; 2] = [
        |_| String::new(),
        |n| if n == 1_999 { "last" } else { "" }.to_owned(),
    ];
    for (id, may_have_ids) in ids.into_iter().zip([false, true]) {
        let plain = orders(2_000, id);
        let expected = BlockSummary {
            plain_bytes: plain.len(),
            may_have_ids,
        };
        assert_eq!(BlockSummary::of(&compress_block(&plain).unwrap()), expected);
    }
}

#[test]
fn frames_that_do_not_shrink_stay_plain_after_those_that_do() {
    let tail = block([
        ("large".to_owned(), vec![0; 70_000]),
        (String::new(), noise(5_000)),
    ]);
    let plain: Bytes = [orders(100, |_| String::new()), tail.clone()].concat().into();
    let compressed = compress_block(&plain).unwrap();
    assert!(compressed.ends_with(&tail));
    assert_eq!(read(&compressed), read(&plain));
    let summary = BlockSummary::of(&compressed);
    assert_eq!((summary.plain_bytes, summary.may_have_ids), (plain.len(), true));
}

#[test]
fn random_text_shrinks_but_is_not_repetitive() {
    let letters = Vec::from_iter(noise(25_600).into_iter().map(|byte| b'0' + byte % 64));
    let texts = block(letters.chunks(256).map(|text| (String::new(), text.to_vec())));
    assert!(compress_block(&texts).is_some());
    assert!(!is_repetitive(&texts));
    assert!(is_repetitive(&orders(100, |_| String::new())));
    let twins = block([noise(4_000), noise(4_000)].map(|payload| (String::new(), payload)));
    assert!(is_repetitive(&twins));
}

#[test]
fn short_large_and_random_blocks_are_not_compressed() {
    let random = block([(String::new(), noise(20_000))]);
    for plain in [
        orders(5, |_| String::new()),
        orders(30_000, |_| String::new()),
        random,
    ] {
        assert_eq!(compress_block(&plain), None);
    }
}

#[test]
fn header_that_lies_is_an_error() {
    let plain = orders(100, |_| String::new());
    let bytes = plain.len();
    assert_eq!(read(&forged(4, 100, bytes, &plain)).len(), 100);
    let lies = [
        (4, 99, bytes),
        (4, 0, bytes),
        (4, 100, bytes - 1),
        (4, 100, bytes + 1),
        (4, 100, u32::MAX as usize),
        (4 | 8, 100, bytes),
        (4 | 1, 100, bytes),
    ];
    for (flags, count, bytes) in lies {
        let block = forged(flags, count, bytes, &plain);
        let found: Vec<_> = frames(&block).collect();
        assert!(matches!(found[..], [Err(_)]), "{flags} {count} {bytes}");
        assert!(decompress_block(&block).is_err());
    }
}

fn push(lane: u8) -> Op {
    Op::PushCompressed {
        lane,
        sizes: vec![200; 15],
    }
}

fn evacuated() -> World {
    let mut world = World::new(with_long_blocks(OPTIONS));
    for step in 0..90 {
        world.run(push(step % 3)).unwrap();
    }
    world.checkpoint(true).unwrap();
    world.evacuate(false).unwrap();
    world
}

#[test]
fn backlog_stays_compressed_and_counts_its_plain_size() {
    let mut world = evacuated();
    let stats = world.store.stats();
    let plain_bytes = world.store.retained_bytes_total() - stats.wal_live_bytes;
    assert!((1..plain_bytes / 3).contains(&stats.backlog_bytes), "{stats:?}");
    world = world.reopen();
    world.check();
    assert!(world.store.retained_bytes_total() >= world.twin.live_bytes());
    let lane = world.twin.lane_id(0);
    let fits = world.store.fits(lane, Offset(0), Offset(450), 2_000);
    assert!((8..=10).contains(&fits.0), "{fits}");
}

#[test]
fn mostly_dead_file_is_rewritten_although_its_plain_rest_exceeds_its_size() {
    for options in [OPTIONS, SPILLING, COLD] {
        let mut world = World::new(with_long_blocks(options));
        for step in 0..90 {
            world.run(push(step % 3)).unwrap();
        }
        world.checkpoint(true).unwrap();
        world.evacuate(false).unwrap();
        world = world.reopen();
        let before = world.store.stats().backlog_bytes;
        for lane in [0, 1] {
            world.run(Op::Drop { lane }).unwrap();
        }
        for _ in 0..20 {
            world.store.compact().unwrap();
        }
        let stats = world.store.stats();
        assert!(stats.backlog_bytes < before / 2, "{before} {stats:?}");
        world.check();
    }
}

#[test]
fn block_never_shrinks_below_a_sixteenth() {
    let plain = block((0..100).map(|_| (String::new(), vec![b'x'; 5_000])));
    let compressed = compress_block(&plain).unwrap();
    assert!((plain.len() / 16..plain.len() / 15).contains(&compressed.len()));
    assert_eq!(read(&compressed), read(&plain));
}

#[test]
fn compaction_leaves_short_files_that_hold_much_alone() {
    let mut world = World::new(with_long_blocks(OPTIONS));
    while world.store.stats().backlog_files < 10 {
        let zeros = Op::PushCompressed {
            lane: 0,
            sizes: vec![4_000; 10],
        };
        world.run(zeros).unwrap();
        // Fills the segment.
        world
            .run(Op::Push {
                lane: 1,
                sizes: vec![15_000],
            })
            .unwrap();
        world.run(Op::Trim { lane: 1, count: 1 }).unwrap();
        world.checkpoint(true).unwrap();
        world.evacuate(false).unwrap();
    }
    assert_eq!(world.store.compact().unwrap().files_written, 0);
    world.check();
}

#[test]
fn compressed_backlog_file_is_golden() {
    let written = file(&evacuated().vfs, "/d/backlog", ".backlog");
    let kept = read_golden("backlog-compressed-1.bin", &written);
    let messages = check_backlog_bytes(&kept).unwrap();
    assert!(messages * 200 > 3 * kept.len() as u64, "{messages}");
}

fn compressing_action() -> impl Strategy<Value = Action> {
    (action(), 0..4usize).prop_map(|(action, draw)| match action {
        Action::Log(Op::Push { lane, sizes }) if draw > 0 => Action::Log(Op::PushCompressed {
            lane,
            sizes: sizes.repeat(draw),
        }),
        other => other,
    })
}

proptest! {
    #![proptest_config(cases(100))]

    #[test]
    fn store_with_compressed_blocks_agrees_with_its_twin(
        options in prop::sample::select(vec![OPTIONS, SPILLING, COLD]),
        actions in prop::collection::vec(compressing_action(), 1..120),
    ) {
        run(World::new(with_long_blocks(options)), actions);
    }
}
