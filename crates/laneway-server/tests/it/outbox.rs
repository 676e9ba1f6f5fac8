//! `laneway outbox`, against a real PostgreSQL. Without one, these tests say that they were skipped.

mod combinations;
mod connections;
mod faults;
mod forms;
mod postgres;
mod row_security;
mod shop;

use laneway_rig::{Process, WAIT_MAX};
use serde_json::{Value, json};

use self::shop::{IS_EMPTY, Shop, by_key, insert, numbers};
use crate::broker::eventually;
use crate::deployed::{block_on, run};

fn get(url: &str) -> (u16, String) {
    let client = crate::http::client();
    block_on(async {
        let response = client.get(url).send().await.unwrap();
        (response.status().as_u16(), response.text().await.unwrap())
    })
}

fn wait_for_log(relay: &mut Process, message: &str) -> Value {
    relay
        .wait_until(message, |relay| relay.log.logged(message).pop())
        .unwrap()
}

fn manual(page: &str) -> String {
    std::fs::read_to_string(format!("{}/../../docs/{page}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn assert_documented(page: &str) {
    for sample in page.lines().filter(|line| !line.starts_with('#')) {
        assert!(
            manual("metrics.md").contains(sample.split(' ').next().unwrap()),
            "{sample}"
        );
    }
}

#[test]
fn rows_are_sent_with_their_options_once_they_commit_even_after_a_higher_id() {
    let Some(shop) = Shop::open() else { return };
    shop.call(201, r#"POST /v1/queues {"name":"emails"}"#);
    let (session, late, _relay) = (shop.session(), shop.session(), shop.relay(""));
    late.run(&format!("BEGIN; {}", insert(1, 1)));
    session.run(&format!("BEGIN; {}; ROLLBACK", insert(2, 2)));

    let page = manual("outbox.md");
    let example = page
        .split("```sql\n")
        .nth(1)
        .unwrap()
        .split("```")
        .next()
        .unwrap();
    session.run("CREATE TABLE orders (id int, state text)");
    session.run(example);
    session.until(IS_EMPTY);
    assert_eq!(
        shop.lanes("orders"),
        by_key([("customer-42", r#"{"paid":7}"#.to_owned())])
    );
    let email = shop.peek("emails").remove(0);
    assert_eq!(
        (&email["body"], &email["priority"]),
        (&json!(r#"{"receipt": 7}"#), &json!(5))
    );
    assert!(shop.peek("fifo").is_empty());
    late.run("COMMIT");
    session.until(IS_EMPTY);
    assert_eq!(
        (shop.lanes("lanes"), shop.groups("fifo")),
        (numbers(1, 1), numbers(1, 1))
    );

    session.run(
        r#"INSERT INTO laneway_outbox (kind, queue, body, options, created_at) VALUES
           ('lane', 'lanes', '3', '{"headers": {"a": "b"}, "traceparent": "not\na header"}', DEFAULT),
           ('message', 'emails', 'due', '{"delay": "1h"}', now() - interval '2h'),
           ('message', 'emails', 'later', '{"delay": "1h"}', DEFAULT),
           ('message', 'emails', 'unique', '{"uniqueKey": "u", "attributes": {"a": "b"}}', DEFAULT),
           ('message', 'emails', 'duplicate', '{"uniqueKey": "u"}', DEFAULT)"#,
    );
    session.until(IS_EMPTY);
    assert_eq!(shop.pop("lanes")[0]["headers"], json!({"a": "b"}));
    let emails = shop.peek("emails");
    let find = |body: &str| emails.iter().find(|email| email["body"] == body).unwrap();
    assert_eq!(
        (&find("due")["state"], &find("later")["state"]),
        (&json!("visible"), &json!("delayed"))
    );
    assert_eq!(
        (&find("unique")["attributes"], emails.len()),
        (&json!({"a": "b"}), 4)
    );
}

#[test]
fn bad_rows_get_an_error_and_a_bad_queue_is_held_while_others_go_on() {
    let Some(shop) = Shop::open() else { return };
    let session = shop.session();
    session.run(&format!(
        r#"{};
        INSERT INTO laneway_outbox (kind, queue, key, body, options) VALUES
            ('lane', 'lanes', 'k', 'not JSON', NULL),
            ('lane', 'lanes', 'k', '0', '{{"headers": 1}}'),
            ('lane', 'lanes', 'k', repeat('0', 17000000), NULL),
            ('message', 'fifo', 'k', repeat('0', 300000), NULL),
            ('message', 'fifo', 'k', '0', '{{"priority": 1}}'),
            ('message', 'fifo', 'k', '5', '{{"colour": 1}}'),
            ('message', 'missing', 'k', '1', NULL), ('message', 'missing', 'k', '2', NULL),
            ('lane', 'fifo', 'k', '0', NULL);
        {}"#,
        insert(1, 2),
        insert(3, 4)
    ));
    let mut relay = shop.relay("--listen 127.0.0.1:0");
    session.until("count(*) = 9 AND count(error) = 6 FROM laneway_outbox");
    let errors = session.run("SELECT error FROM laneway_outbox WHERE error IS NOT NULL ORDER BY id");
    let causes = [
        "must be JSON",
        "headers",
        "16777216 bytes",
        "maxMessageBytes",
        "priority",
        "colour",
    ];
    for (error, cause) in errors.iter().zip(causes) {
        assert!(error.contains(cause), "{error}");
    }
    assert_eq!(
        (shop.lanes("lanes"), shop.groups("fifo")),
        (numbers(1, 4), numbers(1, 4))
    );
    // A lane row for the name of a message queue creates no second queue.
    shop.call(404, "GET /api/v1/resources/queues/fifo");

    let url = format!("{}/metrics", relay.wait_for_url().unwrap());
    let expected = [
        "sent_rows_total 8\n",
        "failed_rows 6\n",
        "held_queues 2\n",
        "database_up 1\n",
    ];
    let page =
        eventually(|| Some(get(&url).1).filter(|page| expected.iter().all(|line| page.contains(line))));
    assert!(!page.contains("age_seconds 0\n"), "{page}");
    assert_documented(&page);
    let status = run(&mut shop.command("status")).unwrap();
    for line in [
        "rows with an error  6",
        "held queues         2",
        "message queue \"missing\"",
        "lane queue \"fifo\"",
    ] {
        assert!(status.contains(line), "{status}");
    }

    shop.call(201, r#"POST /v1/queues {"name":"missing","type":"fifo"}"#);
    session.run(
        "DELETE FROM laneway_outbox WHERE body <> '5' AND queue <> 'missing';
         UPDATE laneway_outbox SET options = NULL, error = NULL",
    );
    session.until(IS_EMPTY);
    assert_eq!(
        (shop.groups("missing"), shop.groups("fifo")),
        (numbers(1, 2), numbers(1, 5))
    );
    eventually(|| get(&url).1.contains("held_queues 0\n").then_some(()));
}

#[test]
fn million_rows_for_a_missing_queue_are_not_read_to_reach_a_good_one() {
    let Some(shop) = Shop::open() else { return };
    let session = shop.session();
    // The statistics make the primary key look like the best way to any queue's first rows.
    session.run(
        "ALTER TABLE laneway_outbox SET UNLOGGED;
         INSERT INTO laneway_outbox (uid, queue, body)
         SELECT '00000000-0000-0000-0000-000000000000', 'absent', '' FROM generate_series(1, 1000000);
         ANALYZE laneway_outbox",
    );
    session.run(&insert(1, 1));
    let mut relay = shop.relay("");
    wait_for_log(&mut relay, "queue is held");
    // More than one batch.
    session.run(&insert(2, 600));
    session.until("max(id) = 1000000 FROM laneway_outbox");
    relay.stop(WAIT_MAX).unwrap();
    assert_eq!(
        (shop.lanes("lanes"), shop.groups("fifo")),
        (numbers(1, 600), numbers(1, 600))
    );

    let statistics = "FROM pg_stat_user_tables WHERE relname = 'laneway_outbox'";
    session.until(&format!("n_tup_del = 1200 {statistics}"));
    let read: u32 = session.run(&format!("SELECT seq_tup_read + idx_tup_fetch {statistics}"))[0]
        .parse()
        .unwrap();
    assert!(read < 500_000, "{read} rows were read");
}

#[test]
fn text_that_is_not_utf8_fails_only_its_row() {
    let Some(mut shop) = Shop::open() else { return };
    // Windows-1252 leaves the byte 0x81 undefined.
    for (encoding, byte) in [("sql_ascii", r"\xe9"), ("win1252", r"\x81")] {
        shop.session().run(&format!(
            "CREATE DATABASE {encoding} ENCODING '{encoding}' TEMPLATE template0"
        ));
        shop.database = format!("{}/{encoding}", shop.database.rsplit_once('/').unwrap().0);
        let session = postgres::Session::open(&shop.database).unwrap();
        session.run(&run(&mut shop.command("schema")).unwrap());
        session.run(&format!(
            r#"INSERT INTO laneway_outbox (kind, queue, key, body, options) VALUES
               ('lane', 'q', 'k', '1', NULL), ('lane', 'q', 'k', E'"{byte}"', NULL), ('lane', 'q', E'{byte}', '3', NULL),
               ('lane', E'{byte}', 'k', '4', NULL), ('lane', 'q', 'k', '5', E'{{"transactionId": "{byte}"}}'),
               ('lane', 'q', 'k', '"é"', NULL)"#
        ));
        if encoding == "sql_ascii" {
            assert!(run(&mut shop.command("status")).unwrap().contains('\u{fffd}'));
        }
        let _relay = shop.relay("");
        session.until("count(*) = count(error) FROM laneway_outbox");
        let failed = session.run("SELECT id FROM laneway_outbox WHERE error LIKE '%UTF8%' ORDER BY id");
        assert_eq!(failed, ["2", "3", "4", "5"]);
        assert_eq!(shop.lanes("q")["k"], ["1", "\"é\""]);
    }
}
