//! Kills and pauses of the relay, the broker and the database.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use laneway_rig::{Process, Signal, WAIT_MAX};

use super::postgres::Session;
use super::shop::{IS_EMPTY, Shop, by_key, insert, numbers};
use super::{get, wait_for_log};
use crate::broker::eventually;

/// Counts up a key under its row's lock, and writes the same body to the outbox and to a ledger.
fn write_until(is_done: &AtomicBool, url: &str) {
    let mut session = None;
    while !is_done.load(Ordering::Relaxed) {
        let random = RandomState::new().hash_one(());
        let (key, pause_ms) = (random % 12, random / 12 % 150);
        let end = if (random >> 32).is_multiple_of(4) {
            "ROLLBACK"
        } else {
            "COMMIT"
        };
        let sql = format!(
            "BEGIN;
             WITH counted AS (UPDATE counters SET n = n + 1 WHERE key = '{key}' RETURNING key, n),
                noted AS (INSERT INTO ledger SELECT key, n, format('[%s,{random}]', n) FROM counted RETURNING key, body)
             INSERT INTO laneway_outbox (kind, queue, key, body)
             SELECT kind, queue, key, body FROM noted, (VALUES ('lane', 'lanes'), ('message', 'fifo')) q (kind, queue);
             SELECT pg_sleep({pause_ms} / 1000.0); {end}"
        );
        let connected = session.unwrap_or_else(|| eventually(|| Session::open(url).ok()));
        session = connected.try_run(&sql).is_ok().then_some(connected);
    }
}

/// Waits for more commits, and returns the highest id after them.
fn let_writers_commit(session: &Session) -> String {
    let count = session.run("SELECT count(*) FROM ledger").remove(0);
    let more = laneway_rig::cases(12, 30);
    session.until(&format!("count(*) >= {count} + {more} FROM ledger"));
    session
        .run("SELECT last_value FROM laneway_outbox_id_seq")
        .remove(0)
}

fn let_relays_catch_up(shop: &Shop) {
    let session = shop.session();
    let id = let_writers_commit(&session);
    session.until(&format!(
        "NOT EXISTS (SELECT FROM laneway_outbox WHERE id <= {id})"
    ));
}

#[test]
fn messages_equal_the_committed_rows_through_kills_of_relay_broker_and_database() {
    let Some(mut shop) = Shop::open() else { return };
    shop.session().run(
        "CREATE TABLE counters AS SELECT key::text, 0 AS n FROM generate_series(0, 11) key;
         CREATE TABLE ledger (key text, n int, body text)",
    );
    let is_done = Arc::new(AtomicBool::new(false));
    let start_writer = |_| {
        let (is_done, url) = (Arc::clone(&is_done), shop.database.clone());
        thread::spawn(move || write_until(&is_done, &url))
    };
    let writers: Vec<_> = (0..8).map(start_writer).collect();
    let mut relays = [shop.relay("--poll 10ms"), shop.relay("--poll 10ms")];
    for relay in &mut relays {
        let_relays_catch_up(&shop);
        relay.kill().unwrap();
        *relay = shop.relay("--poll 10ms");

        let_writers_commit(&shop.session());
        shop.broker.take().unwrap().kill();
        let_writers_commit(&shop.session());
        shop.start_broker();

        let_writers_commit(&shop.session());
        shop.postgres.crash();
        shop.postgres.resume(&[]);
    }
    let_relays_catch_up(&shop);
    is_done.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| writer.join().unwrap());

    let session = shop.session();
    session.until(IS_EMPTY);
    let ledger = session.run("SELECT key || ' ' || body FROM ledger ORDER BY n");
    let rows = ledger.iter().map(|line| line.split_once(' ').unwrap());
    let committed = by_key(rows.map(|(key, body)| (key, body.to_owned())));
    assert_eq!(shop.lanes("lanes"), committed);
    assert_eq!(shop.groups("fifo"), committed);
    for relay in &mut relays {
        relay.ensure_running().unwrap();
    }
}

/// Returns a relay that has sent the table's rows and waits to delete them, until the returned session
/// commits.
fn block_before_the_delete(shop: &Shop, flags: &str) -> (Process, Session) {
    let blocker = shop.session();
    blocker.run("BEGIN; SELECT id FROM laneway_outbox FOR UPDATE");
    let relay = shop.relay(flags);
    shop.session().until(
        "EXISTS (SELECT FROM pg_stat_activity WHERE wait_event_type = 'Lock' AND query LIKE 'DELETE%')",
    );
    (relay, blocker)
}

#[test]
fn relay_that_dies_hangs_or_stops_between_send_and_delete_repeats_nothing() {
    let Some(shop) = Shop::open() else { return };
    let session = shop.session();

    session.run(&insert(1, 150));
    let (mut killed, blocker) = block_before_the_delete(&shop, "");
    killed.kill().unwrap();
    blocker.run("COMMIT");
    assert_eq!(shop.groups("fifo"), numbers(1, 150));
    assert_eq!(session.run("SELECT count(*) FROM laneway_outbox"), ["300"]);
    session.until("NOT EXISTS (SELECT FROM pg_locks WHERE locktype = 'advisory')");

    let (mut paused, blocker) = block_before_the_delete(&shop, "--turn 4s");
    paused.signal(Signal::STOP).unwrap();
    blocker.run(&format!("COMMIT; {}", insert(151, 160)));
    let mut second = shop.relay("");
    session.until(IS_EMPTY);
    second.stop(WAIT_MAX).unwrap();
    paused.signal(Signal::CONT).unwrap();
    session.run(&insert(161, 170));
    session.until(IS_EMPTY);
    paused.stop(WAIT_MAX).unwrap();

    session.run(&insert(171, 180));
    let (mut stopped, blocker) = block_before_the_delete(&shop, "");
    stopped.signal(Signal::TERM).unwrap();
    blocker.run("COMMIT");
    assert!(stopped.wait_for_exit(WAIT_MAX).unwrap().unwrap().success());
    assert_eq!(session.run(&format!("SELECT {IS_EMPTY}")), ["t"]);

    assert_eq!(shop.lanes("lanes"), numbers(1, 180));
    assert_eq!(shop.groups("fifo"), numbers(1, 180));
}

#[test]
fn relay_waits_for_a_database_and_a_broker_that_are_away_at_its_start() {
    let Some(mut shop) = Shop::open() else { return };
    shop.session().run(&insert(1, 3));
    shop.broker.take().unwrap().kill();
    shop.postgres.crash();
    let mut relay = shop.relay("--listen 127.0.0.1:0");
    let url = relay.wait_for_url().unwrap();
    let wait_for_page = |path: &str, expected: (u16, &str)| {
        eventually(|| (get(&format!("{url}{path}")) == (expected.0, expected.1.to_owned())).then_some(()));
    };

    wait_for_log(&mut relay, "cannot use the database, retrying");
    wait_for_page("/readyz", (503, "cannot use the database\n"));
    wait_for_page("/livez", (200, "ok\n"));
    shop.postgres.resume(&[]);
    wait_for_page("/readyz", (503, "cannot use the broker\n"));
    shop.start_broker();
    shop.session().until(IS_EMPTY);
    wait_for_page("/readyz", (200, "ok\n"));

    assert_eq!(shop.groups("fifo"), numbers(1, 3));
    wait_for_log(&mut relay, "cannot use the broker, retrying");
    relay.stop(WAIT_MAX).unwrap();
    assert!(!relay.log.text().contains(super::postgres::PASSWORD));
}
