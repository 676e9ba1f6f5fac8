use std::fmt::Debug;

use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::*;
use crate::command::RequestKey;
use crate::ids::{LaneId, LeaseId, Offset};
use crate::reply::{Acked, AckedItem, Pushed, PushedItem, Reply};
use crate::rows::{RequestRow, SettledRow};
use crate::time::WallTime;

fn random(seed: u64) -> u64 {
    xxh3_64(&seed.to_le_bytes())
}

/// One of the four parts of a library's push.
fn push_row(seed: u64, len: u64, edit: fn(&mut Vec<PushedItem>)) -> RequestRow {
    let item = |at| PushedItem {
        offset: Offset(seed * 100 + at),
        wall: WallTime(1_800_000_000_000_000 + seed * 1_000),
        duplicate: false,
    };
    let mut items: Vec<_> = (0..len).map(item).collect();
    edit(&mut items);
    let lane = LaneId(random(seed % 4) >> 24);
    RequestRow {
        request: RequestKey {
            id: format!("{:032x}", random(seed / 4)),
            part: u32::try_from(seed % 4).unwrap(),
            content: random(seed),
        },
        kept: LeaseTime(seed * 1_000),
        reply: Reply::Pushed(Pushed { lane, items }),
    }
}

fn ack_row(seed: u64, items: Vec<AckedItem>, lease_released: bool) -> SettledRow {
    SettledRow {
        lease: LeaseId(xxh3_128(&seed.to_be_bytes())),
        lane: LaneId(random(seed % 4) >> 24),
        items_hash: xxh3_128(&seed.to_le_bytes()),
        kept: LeaseTime(seed * 1_000),
        reply: Reply::Acked(Acked {
            items,
            lease_released,
        }),
    }
}

/// Inserts, replaces and removes rows in any order.
fn check_against_a_map<R: KeptRow + Debug + PartialEq>(row: fn(u64) -> R) {
    let mut table = KeptTable::new();
    let mut map = BTreeMap::new();
    for seed in 0..600 {
        let number = (random(seed) % 100).wrapping_sub(3);
        if random(!seed).is_multiple_of(3) {
            table.remove(number);
            map.remove(&number);
        } else {
            table.insert(number, row(seed));
            map.insert(number, row(seed));
        }
        assert_eq!(table.get(number).as_deref(), map.get(&number));
        assert_eq!(table.get_ref(number), map.get(&number));
        assert_eq!(table.bytes_of(number) > 0, map.contains_key(&number));
        assert_eq!(table.len(), map.len());
        assert_eq!(table.first_kept(), map.values().next().map(R::kept));
        for after in [
            RowKey::Meta,
            RowKey::Request(number),
            RowKey::Settled(number),
            RowKey::Split,
        ] {
            let keys = map.keys().copied().map(R::row_key);
            assert!(table.keys_after(Some(after)).eq(keys.filter(|key| *key > after)));
        }
    }
    assert!(
        table
            .rows()
            .map(|(number, row)| (number, row.into_owned()))
            .eq(map)
    );
    while let Some(number) = table.first() {
        table.remove(number);
    }
    assert!(table.is_empty() && table.pages.is_empty() && table.whole.is_empty());
}

#[test]
fn every_reply_to_a_request_comes_back_unchanged() {
    check_against_a_map(|seed| {
        let mut row = push_row(seed, 1 + seed % 5, |_| {});
        match seed % 13 {
            0 => row = push_row(seed, 3, |items| items[0].duplicate = true),
            1 => row = push_row(seed, 3, |items| items[2].duplicate = true),
            2 => row = push_row(seed, 3, |items| items[2].wall.0 += 1),
            3 => row = push_row(seed, 3, |items| items[0].offset.0 = u64::MAX),
            4 => row = push_row(seed, 3, Vec::clear),
            5 => row.reply = Reply::DeadLetterDeleted,
            6 => row.request.id = "é".repeat(33),
            7 => row.request.id = "é".repeat(32),
            8 => row.request.part = u32::MAX,
            _ => {}
        }
        row
    });
}

#[test]
fn every_reply_to_an_ack_comes_back_unchanged() {
    check_against_a_map(|seed| match seed % 5 {
        0 => ack_row(seed, vec![], true),
        1 => ack_row(seed, vec![AckedItem::Done], false),
        2 => ack_row(seed, vec![AckedItem::Done, AckedItem::DeadLettered], true),
        _ => ack_row(seed, vec![AckedItem::Done; 130], true),
    });
}

#[test]
fn row_that_overflows_its_page_is_kept_whole() {
    let mut table = KeptTable::new();
    for seed in 0..3_000 {
        let row = push_row(seed, 1, |_| {});
        table.insert(seed % 2, row.clone());
        assert_eq!(table.get(seed % 2).as_deref(), Some(&row));
    }
    assert_eq!(table.whole.len(), 2);
}

#[test]
fn usual_rows_are_small_however_many_items_they_have() {
    fn bytes_per_row<R: KeptRow>(row: fn(u64) -> R) -> usize {
        let mut table = KeptTable::new();
        (0..=640).for_each(|number| table.insert(number, row(number)));
        assert!(table.whole.is_empty());
        let pages = table
            .pages
            .values()
            .map(|page| size_of::<Page<R>>() + page.bytes.capacity());
        pages.sum::<usize>() / table.len()
    }
    assert!(bytes_per_row(|seed| push_row(seed, 100, |_| {})) <= 45);
    assert!(bytes_per_row(|seed| ack_row(seed, vec![AckedItem::Done; 100], true)) <= 55);
}
