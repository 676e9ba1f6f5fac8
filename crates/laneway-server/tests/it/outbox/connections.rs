//! Credentials, TLS and PgBouncer.

use std::fs;

use laneway_rig::WAIT_MAX;

use super::postgres::{self, PASSWORD, VERIFIER};
use super::shop::{IS_EMPTY, Shop, insert, numbers};
use crate::broker::laneway;
use crate::cluster::Cluster;
use crate::deployed::{assert_fails, block_on, run};

#[track_caller]
pub(super) fn assert_exits(shop: &Shop, flags: &str, cause: &str) {
    let mut relay = shop.relay(flags);
    let code = relay
        .wait_for_exit(WAIT_MAX)
        .unwrap()
        .and_then(|status| status.code());
    let log = relay.log.text();
    assert!(
        code == Some(1) && log.contains(cause) && !log.contains(PASSWORD),
        "{code:?}: {log}"
    );
}

#[test]
fn wrong_settings_end_the_start_and_the_least_privileges_suffice() {
    let Some(mut shop) = Shop::open() else { return };
    let (session, url) = (shop.session(), shop.database.clone());
    assert_exits(&shop, "--table nothing", "laneway outbox schema");
    assert_exits(
        &shop,
        &format!("--database {url}2"),
        "\"postgres2\" does not exist",
    );
    assert_exits(
        &shop,
        &format!("--database {}", url.replace('@', "2@")),
        "authentication failed",
    );
    assert_exits(
        &shop,
        &format!("--database {url}?sslmode=require"),
        "does not support TLS",
    );

    session.run(&format!(
        "CREATE SCHEMA shop; {} CREATE USER relay PASSWORD '{VERIFIER}';
         GRANT USAGE ON SCHEMA shop TO relay; GRANT SELECT, UPDATE ON shop.\"Events\" TO relay;
         INSERT INTO shop.\"Events\" (kind, queue, body) VALUES ('lane', 'forbidden', '1'), ('lane', 'allowed', '2')",
        run(&mut shop.command("schema --table shop.Events")).unwrap()
    ));
    shop.database = url.replace("//postgres:", "//relay:");
    assert_exits(&shop, "--table shop.Events", "permission denied");
    session.run("GRANT DELETE ON shop.\"Events\" TO relay");

    let cluster = block_on(Cluster::spawn(1));
    let admin = cluster.admin.token.clone();
    shop.broker_url.clone_from(&cluster.admin.url);
    assert_exits(&shop, "--table shop.Events", "LANEWAY_TOKEN");
    let mut create = laneway();
    create
        .env_clear()
        .args(["ctl", "--url", &shop.broker_url, "--token", &admin]);
    shop.token = run(create.args("keys create relay --role producer --queue allowed".split(' '))).unwrap();
    let mut relay = shop.relay("--table shop.Events");
    assert_eq!(
        super::wait_for_log(&mut relay, "queue is held")["queue"],
        "forbidden"
    );
    session.until("array_agg(queue) = '{forbidden}' AND count(error) = 0 FROM shop.\"Events\"");
}

#[test]
fn sslmode_decides_what_is_verified() {
    let Some(mut shop) = Shop::open() else { return };
    let dir = shop.dir.path();
    for name in ["ours", "other"] {
        run(laneway()
            .arg("init")
            .arg(dir.join(name))
            .args(["--hosts", "db.test"]))
        .unwrap();
    }
    for file in ["tls.crt", "tls.key"] {
        shop.postgres.write(
            file,
            &fs::read_to_string(dir.join("ours/node-1").join(file)).unwrap(),
        );
    }
    shop.postgres.write(
        "hba.conf",
        "hostssl all all all scram-sha-256\nhost all postgres all scram-sha-256\n",
    );
    shop.session()
        .run(&format!("CREATE USER tls SUPERUSER PASSWORD '{VERIFIER}'"));
    shop.postgres.crash();
    shop.postgres.resume(&[
        "ssl=on",
        "ssl_cert_file=../tls.crt",
        "ssl_key_file=../tls.key",
        "hba_file=hba.conf",
    ]);

    // With `hostaddr`, the name is not looked up.
    let status = |host: &str, query: &str| {
        let port = shop.postgres.port;
        let url = format!("postgres://tls:{PASSWORD}@{host}:{port}/postgres?hostaddr=127.0.0.1&{query}");
        run(shop.command("status --database").arg(url).current_dir(dir))
    };
    status("wrong.test", "").unwrap();
    status("wrong.test", "sslmode=require&channel_binding=require").unwrap();
    status("wrong.test", "sslmode=verify-ca&sslrootcert=ours%2Fca.crt").unwrap();
    status("db.test", "sslmode=verify-full&sslrootcert=ours/ca.crt").unwrap();
    let marked = |name: &str| format!("\u{feff}{}", fs::read_to_string(dir.join(name)).unwrap());
    let joined = marked("other/ca.crt") + &marked("ours/ca.crt");
    let utf16 = joined.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [marked("ours/ca.crt").into_bytes(), joined.into_bytes(), utf16] {
        fs::write(dir.join("windows.crt"), bytes).unwrap();
        status("db.test", "sslmode=verify-full&sslrootcert=windows.crt").unwrap();
    }
    assert_fails(status("db.test", "sslmode=disable"), "no encryption");
    assert_fails(
        status("wrong.test", "sslmode=verify-full&sslrootcert=ours/ca.crt"),
        "not valid for name",
    );
    for query in [
        "sslmode=require&sslrootcert=other/ca.crt",
        "sslmode=verify-ca&sslrootcert=other/ca.crt",
        "sslrootcert=system",
    ] {
        assert_fails(status("db.test", query), "invalid peer certificate");
    }
}

#[test]
fn two_relays_work_through_pgbouncer_in_transaction_mode() {
    let Some(mut shop) = Shop::open() else { return };
    let (_pooler, url) = shop.postgres.pgbouncer();
    assert_exits(
        &shop,
        &format!("--database {}", url.replace('@', "2@")),
        "authentication failed",
    );
    let session = postgres::Session::open(&url).unwrap();
    shop.database = url;
    let mut relays = [shop.relay("--listen 127.0.0.1:0"), shop.relay("")];
    for relay in &mut relays {
        super::wait_for_log(relay, "relay started");
    }
    for first in [1, 51, 101] {
        session.run(&insert(first, first + 49));
        session.until(IS_EMPTY);
    }
    assert_eq!(shop.lanes("lanes"), numbers(1, 150));
    assert_eq!(shop.groups("fifo"), numbers(1, 150));
    for relay in &mut relays {
        relay.stop(WAIT_MAX).unwrap();
        assert!(
            !relay.log.text().contains("cannot use the database"),
            "{}",
            relay.log.text()
        );
    }
}
