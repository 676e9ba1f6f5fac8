//! `laneway ctl kv`, `lock`, `timer` and `stream`.

use serde_json::json;

use crate::broker::eventually;
use crate::ctl_lanes::Ctl;
use crate::http::Http;

#[track_caller]
fn fails(ctl: &Ctl, code: i32, line: &str, text: &str) {
    let error = ctl.run(code, line, "");
    assert!(error.contains(text), "{line}: {error}");
}

#[test]
fn keys_are_written_listed_and_deleted() {
    let ctl = Ctl::start();
    let version = ctl.json("kv put shop a \u{9b}2J --text --ttl 1h")["version"].take();
    assert_eq!(ctl.ok("kv incr shop b -0.5 --forever --min -1"), "-0.5\n");
    assert_eq!(
        ctl.json("kv namespaces")["rows"],
        json!([{"name": "shop", "count": 2}])
    );
    assert_eq!(ctl.json("kv list shop --after a")["rows"][0]["key"], "b");
    let page = ctl.ok("kv list shop --limit 1");
    assert!(
        page.contains("\u{fffd}2J") && page.contains("--after 'a'"),
        "{page}"
    );

    fails(&ctl, 2, "kv put shop a 1", "--forever");
    fails(&ctl, 1, "kv put shop a oops --forever", "--text");
    fails(&ctl, 1, "kv put Shop a 1 --forever", "lower-case letters");
    fails(
        &ctl,
        1,
        "kv put shop a 1 --forever --expect 0",
        &format!("has version {version}"),
    );
    fails(&ctl, 1, "kv incr shop a --forever", "not a number");
    fails(&ctl, 1, "kv incr shop b -1 --forever --min -1", "stays at -0.5");
    fails(&ctl, 2, "kv incr shop b x --forever", "expected a number");
    fails(&ctl, 1, "kv delete shop a --expect 1 --dry-run", "has version");
    assert!(ctl.ok("kv delete shop a --dry-run").starts_with("would delete"));
    assert!(ctl.ok("kv get shop a").ends_with("\"\\u009b2J\"\n"));
    ctl.ok(&format!("kv delete shop a --expect {version}"));
    fails(&ctl, 1, "kv get shop a", "there is no key");
}

#[test]
fn timers_are_replaced_cancelled_and_fired() {
    let ctl = Ctl::start();
    ctl.ok("timer schedule q a/1 {\"n\":1} --delay 60d --lane acme");
    ctl.ok("timer schedule q b 2 --delay 1h");
    assert_eq!(
        ctl.json("timer queues")["rows"],
        json!([{"name": "q", "count": 2}])
    );
    assert!(ctl.ok("timer list q").contains("acme"));
    ctl.ok("timer cancel q a/1 --dry-run");
    assert!(ctl.ok("timer get q a/1").ends_with("{\"n\":1}\n"));
    ctl.ok("timer cancel q a/1");
    fails(&ctl, 1, "timer cancel q a/1", "is not pending");
    fails(&ctl, 1, "timer schedule q c 1 --delay 91d", "90 days");
    assert!(
        ctl.ok("timer schedule q b 3 --delay 1ms")
            .starts_with("rescheduled")
    );
    eventually(|| (ctl.json("timer list q")["rows"] == json!([])).then_some(()));
    assert_eq!(ctl.payloads("pop q"), [3]);
}

#[tokio::test]
async fn permits_are_released_and_queries_deleted() {
    let ctl = Ctl::start();
    let http = Http::new(ctl.json("context list")[0]["url"].as_str().unwrap(), "");
    for owner in ["ann", "bob"] {
        let acquire = json!([{"op": "acquire", "name": "l", "ttlSeconds": 3600, "limit": 2, "owner": owner}]);
        http.expect(200, &format!("POST /api/v1/locks {acquire}")).await;
    }
    for table in [ctl.ok("lock list"), ctl.ok("lock get l")] {
        assert!(table.contains("\nl     1     bob "), "{table}");
    }
    fails(&ctl, 1, "lock release l", "--slot");
    assert!(ctl.ok("lock release l --slot 1 --dry-run").contains("bob"));
    ctl.ok("lock release l --slot 1");
    assert!(ctl.ok("lock release l").contains("ann"));
    fails(&ctl, 1, "lock release l", "is not held");

    let register = r#"POST /streams/v1/queries {"name":"a/sum","source_queue":"q","config_hash":"h"}"#;
    let query = http.expect(200, register).await["query_id"].take();
    ctl.ok("push q 1 --lane acme");
    let lane = ctl.json("pop q")["partitionId"].take();
    let cycle = json!({"query_id": query, "partition_id": lane, "state_ops": [{"key": "k", "value": 1}]});
    http.expect(200, &format!("POST /streams/v1/cycle {cycle}")).await;
    assert!(ctl.ok("stream delete a/sum --dry-run").contains("on 1 lane"));
    assert!(ctl.ok("stream list").contains("a/sum") && ctl.ok("stream get a/sum").contains("acme"));
    ctl.ok("stream delete a/sum");
    fails(&ctl, 1, "stream get a/sum", "there is no query");
}
