//! TLS on all ports, `laneway init` and `laneway cert`.

use std::os::unix::fs::PermissionsExt;
use std::time::UNIX_EPOCH;

use crate::broker::{Broker, eventually};
use crate::deployed::{Deployed, assert_fails, block_on};

const CANNOT_CONNECT: &str = "cannot connect to peer";

/// Its election timeout is long, so that a stalled machine fails no request.
fn started(size: u16) -> Deployed {
    let mut cluster = Deployed::init(size);
    for node in 1..=size {
        let file = format!("node-{node}/cluster.toml");
        cluster.write(
            &file,
            &(cluster.read(&file)
                + "[raft]\nheartbeat_ms = 500\nelection_ms_min = 4000\nelection_ms_max = 6000"),
        );
        cluster.start(node, "", "");
    }
    cluster.wait_ready("https");
    cluster
}

/// Rounded up.
fn days_left(cluster: &Deployed, node: u16, certificate: &str) -> u64 {
    let series = format!("laneway_tls_certificate_expiry_timestamp_seconds{{certificate=\"{certificate}\"}}");
    (cluster.metric(node, &series) - UNIX_EPOCH.elapsed().unwrap().as_secs()).div_ceil(86_400)
}

#[test]
fn init_gives_a_node_that_needs_tls_and_a_revocable_key() {
    let mut cluster = Deployed::init(1);
    for secret in ["ca.key", "admin.token", "node-1/tls.key", "node-1/master.key"] {
        assert_eq!(
            cluster.path(secret).metadata().unwrap().permissions().mode() & 0o077,
            0
        );
    }
    cluster.start(1, "tyo.listen = '127.0.0.1:0'", "");
    cluster.wait_ready("https");
    let opened = cluster.nodes[&1].wait_for_log("tyo-mq port opened");
    let tyo = opened["address"].as_str().unwrap();
    assert!(
        cluster
            .get(&format!("https://{tyo}/socket.io/?EIO=4&transport=polling"))
            .contains("sid")
    );
    let (http, https) = (cluster.url("http", 1), cluster.url("https", 1));
    for (flags, expected) in [
        (http.clone(), "requires TLS"),
        (tyo.to_owned(), "requires TLS"),
        (https.clone(), "--ca-file"),
        (format!("{http} --ca-file ca.crt"), "need an https:// URL"),
        (format!("{https} --ca-file ca.key"), "no valid PEM"),
        (format!("{https} --ca-file ca.crt"), "pass a token"),
    ] {
        assert_fails(
            cluster.run(&format!("ctl --timeout 60 --url {flags} keys list")),
            expected,
        );
    }
    cluster.ctl(1, "keys revoke initial-admin").unwrap();
    assert_fails(cluster.ctl(1, "keys list"), "pass a token");
}

#[test]
fn bad_settings_and_arguments_are_explained_and_write_nothing() {
    let cluster = Deployed::init(2);
    let ca = cluster.read("ca.key");
    for (line, expected) in [
        ("init .", "is not empty"),
        ("init new --hosts a:1", "without a scheme or port"),
        ("init new --hosts 0.0.0.0", "reachable"),
        ("init new --name a\"b", "letters, digits"),
        ("init new --san a/b", "not a host name"),
        ("cert . --node 4", "give its --hosts"),
        ("cert new --node 1", "ca.crt"),
    ] {
        assert_fails(cluster.run(line), expected);
        assert!(
            !cluster.path("new").exists() && cluster.read("ca.key") == ca,
            "{line}"
        );
    }
    cluster.run("cert . --node 4 --host d.example").unwrap();
    for (top, tls, expected) in [
        ("feature_level_max = 99", "", "feature_level_max"),
        ("feature_level_max = 8", "", "feature_level_max"),
        ("", "http = 'dial'", "one of off, accept, require"),
        ("", "peer_name = 'same.example'", "{node} or {ordinal}"),
        ("", "peer_cert_file = 'tls.crt'", "tls.peer_key_file"),
        (
            "",
            "peer_cert_file = '../node-4/tls.crt'\npeer_key_file = '../node-4/tls.key'",
            "not for node 1",
        ),
    ] {
        cluster.configure(1, top, tls);
        assert_fails(cluster.run("check-config node-1/test.toml"), expected);
    }
}

#[test]
fn peer_without_its_own_certificate_is_rejected() {
    let mut cluster = Deployed::init(3);
    cluster.run("init other --nodes 3").unwrap();
    cluster.write(
        "node-3/ca.crt",
        &(cluster.read("ca.crt") + &cluster.read("other/ca.crt")),
    );
    let files = |dir| format!("peer_cert_file = '../{dir}/tls.crt'\npeer_key_file = '../{dir}/tls.key'\n");
    // This name makes node 3 take node 2's certificate for its own.
    let borrowed = files("node-2") + "peer_name = 'node-{ordinal}.laneway.internal'";
    cluster.start(2, "", "");
    for (tls, reason) in [
        ("peers = 'off'", "TLS is required"),
        (&files("other/node-3"), "invalid peer certificate"),
        (&borrowed, "not for node 3"),
    ] {
        cluster.start(3, "", tls);
        // Rejections are logged at a limited rate, so each case gets a new log.
        cluster.start(1, "", "");
        cluster.wait_for_reason(1, "rejected a connection to the peer port", reason);
        cluster.nodes[&1].wait_for_log(CANNOT_CONNECT);
        assert!(block_on(cluster.client("https", 3).ready()).is_err());
    }
    cluster.start(3, "", "");
    cluster.wait_ready("https");
}

#[test]
fn rotating_certificates_and_the_ca_under_load_fails_no_request() {
    let mut cluster = started(3);
    assert_eq!(days_left(&cluster, 1, "server"), 365);
    cluster.run("init other").unwrap();
    let new_ca = cluster.read("other/ca.crt");
    let both = cluster.read("ca.crt") + &new_ca;
    cluster.write("ca.crt", &both);
    cluster.write("ca.key", &cluster.read("other/ca.key"));
    let load = cluster.load("https");

    (1..=3).for_each(|node| cluster.write(&format!("node-{node}/ca.crt"), &both));
    for node in cluster.nodes.values() {
        node.wait_for_log("certificates reloaded");
    }
    cluster.write("node-1/tls.key", "half written");
    eventually(|| (cluster.metric(1, "laneway_tls_reload_failed") == 1).then_some(()));
    load.advance();
    for node in 1..=3 {
        cluster.run(&format!("cert . --node {node} --days 30")).unwrap();
    }
    for (node, certificate) in (1..=3).flat_map(|node| [(node, "server"), (node, "peer")]) {
        eventually(|| (days_left(&cluster, node, certificate) == 30).then_some(()));
    }
    eventually(|| (cluster.metric(1, "laneway_tls_reload_failed") == 0).then_some(()));
    load.advance();

    // A client and a node that trust only the new CA connect to nodes that were never restarted.
    cluster.write("ca.crt", &new_ca);
    assert_eq!(load.verify(|| cluster.client("https", 1)), [""; 0]);
    cluster.write("node-3/ca.crt", &new_ca);
    cluster.start(3, "", "");
    cluster.wait_ready("https");
}

#[test]
fn running_cluster_turns_tls_on_in_stages() {
    let mut cluster = Deployed::init(3);
    (1..=3).for_each(|node| cluster.start(node, "", "http = 'off'\npeers = 'off'"));
    cluster.wait_ready("http");
    let load = cluster.load("http");
    for stage in ["accept", "Dial", "require"] {
        for node in 1..=3 {
            cluster.start(node, "", &format!("http = 'accept'\npeers = '{stage}'"));
            cluster.wait_ready("http");
            load.advance();
        }
    }
    load.verify(|| cluster.client("https", 1));
}

#[test]
fn overview_names_a_node_that_is_down() {
    let mut cluster = Deployed::init(3);
    (1..=3).for_each(|node| cluster.start(node, "", ""));
    cluster.wait_ready("https");
    eventually(|| {
        cluster
            .ctl(1, "overview")
            .ok()
            .filter(|text| !text.contains("node"))
    });
    cluster.nodes.remove(&3);
    eventually(|| {
        cluster
            .ctl(1, "overview")
            .ok()
            .filter(|text| text.contains("node 3 does not respond"))
    });
}

#[test]
fn only_an_open_port_beyond_loopback_warns() {
    let files = Deployed::init(1);
    files.write("cluster.toml", "name = 'open'\npartitions = 1");
    let warning = "listening beyond loopback without authentication";
    for (host, warnings) in [("127.0.0.1", 0), ("0.0.0.0", 1)] {
        files.write(
            "node.toml",
            &format!("listen = '{host}:0'\ndata_dir = 'data'\nstorage.wal_segment_bytes = 1048576"),
        );
        let broker = Broker::serve(&files.path("node.toml"), &files.path("data"), &[]);
        assert_eq!(broker.logged(warning).len(), warnings);
        let report = files.get(&(broker.url.replace(host, "127.0.0.1") + "/api/v1/security"));
        assert_eq!(report.matches("http_unauthenticated").count(), warnings);
    }
}

#[test]
fn token_is_valid_while_its_master_key_stays_in_the_file() {
    let mut cluster = Deployed::init(1);
    let new = "08".repeat(32) + "\n";
    cluster.write(
        "node-1/master.key",
        &(new.clone() + &cluster.read("node-1/master.key")),
    );
    cluster.start(1, "", "");
    cluster.wait_ready("https");
    let old_token = cluster.read("admin.token");
    cluster.write(
        "admin.token",
        &cluster.ctl(1, "keys create next --role admin").unwrap(),
    );

    cluster.write("node-1/master.key", &new);
    cluster.start(1, "", "");
    cluster.wait_ready("https");
    cluster.ctl(1, "keys list").unwrap();
    cluster.write("admin.token", &old_token);
    assert_fails(cluster.ctl(1, "keys list"), "pass a token");

    cluster.write("node-1/master.key", &new.repeat(9));
    assert_fails(
        cluster.run("check-config node-1/test.toml"),
        "at most 8 master keys",
    );
}

#[test]
fn cert_keeps_the_shared_names_but_not_those_of_other_hosts() {
    let cluster = Deployed::init(1);
    cluster
        .run("init lb --hosts a.example --san lb.example,10.0.0.9")
        .unwrap();
    for node in [4, 1] {
        cluster
            .run(&format!("cert lb --node {node} --hosts d.example"))
            .unwrap();
        let names = laneway_tls::host_names(&cluster.path(&format!("lb/node-{node}/tls.crt"))).unwrap();
        assert_eq!(
            names[1..].join(" "),
            "d.example lb.example 10.0.0.9 localhost 127.0.0.1 ::1"
        );
    }
}

#[test]
fn init_advises_the_address_of_every_node() {
    let cluster = Deployed::init(1);
    for (line, urls) in [
        ("init one --port 7000 --hosts a", "https://a:7000"),
        (
            "init three --port 7000 --hosts a,b,c",
            "https://a:7000,https://b:7000,https://c:7000",
        ),
    ] {
        let advice = cluster.run(line).unwrap();
        assert!(
            advice.contains(&format!("export LANEWAY_URL='{urls}'\n")),
            "{advice}"
        );
    }
}
