//! `docs/metrics.md` lists what nodes export. `LANEWAY_BLESS=1` rewrites its generated part.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use crate::broker::{PATIENT_ELECTIONS, eventually, ok_or_retry, retry_write, temp_dir};
use crate::deployed::{Deployed, block_on};

const MARKER: &str = "<!-- The rest is generated: LANEWAY_BLESS=1 cargo test -p laneway-server --test it -- metrics_reference -->\n";

const SETUP: [&str; 4] = [
    "queue create jobs --kind message",
    "queue send jobs hello",
    "queue create done --kind message",
    "quotas set default --queues 10",
];

/// Series that appear late, or that a page leaves out while a leader is slow.
const LATE_TOTALS: [&str; 2] = ["laneway_messages_ready", "laneway_messages_pushed_total"];
const LATE_DETAILS: [&str; 3] = [
    "laneway_topic_backlog",
    "laneway_webhook_last_status",
    "laneway_group_throttled_seconds_total",
];

fn path(from_root: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../..")
        .join(from_root)
}

/// Each step is safe to repeat, because a change of leader may fail it.
fn create_queues(cluster: &Deployed, receiver: &TcpListener) {
    let mut lane = 0;
    retry_write(&[], || {
        // A pop that failed may have leased the previous lane.
        lane += 1;
        cluster.ctl(1, &format!("push orders 1 --lane {lane}"))?;
        cluster.ctl(1, "pop orders")
    });
    for line in SETUP {
        retry_write(&[], || cluster.ctl(1, line));
    }
    let mut webhook = laneway_client::wire::queues::SubscriptionSpec::new(format!(
        "http://{}/",
        receiver.local_addr().unwrap()
    ));
    webhook.timeout = Some(1);
    retry_write(&[], || {
        let client = cluster.client("https", 1).with_request_id("webhook");
        block_on(client.message_queue("jobs").subscribe_with(&webhook))
    });
}

/// Both pages, from a cluster that has everything that any series depends on.
fn scrape() -> [(&'static str, String); 2] {
    let mut cluster = Deployed::init(2);
    let archive = temp_dir();
    let url = format!("file://{}", archive.path().display());
    let settings = format!("webhooks.allow = '127.0.0.1'\narchive.url = '{url}'");
    for node in 1..=2 {
        let file = format!("node-{node}/cluster.toml");
        cluster.write(&file, &format!("{PATIENT_ELECTIONS}{}", cluster.read(&file)));
        cluster.start(node, &settings, "");
    }
    cluster.wait_ready("https");
    let receiver = TcpListener::bind("127.0.0.1:0").unwrap();
    create_queues(&cluster, &receiver);

    let ca = reqwest::Certificate::from_pem(cluster.read("ca.crt").as_bytes()).unwrap();
    let request = |method, route: &str| {
        let http = reqwest::Client::builder()
            .no_proxy()
            .tls_built_in_root_certs(false);
        let http = http.add_root_certificate(ca.clone()).build().unwrap();
        http.request(method, cluster.url("https", 1) + route)
            .bearer_auth(cluster.read("admin.token").trim())
    };
    let send = |method: reqwest::Method, route: &str, body: &str| {
        let status = eventually(|| {
            let request = request(method.clone(), route).body(body.to_owned());
            let status = block_on(async { request.send().await }).unwrap().status();
            (status != 503).then_some(status)
        });
        // A repeated create gets 200.
        assert!(status.is_success(), "{route}: {status}");
    };
    let too_large = format!(r#"{{"messages":[{{"body":"{}"}}]}}"#, "a".repeat(2000));
    for (route, body) in [
        ("/v1/queues", r#"{"name":"slow","limits":{"maxInFlight":1}}"#),
        (
            "/v1/queues/slow/messages",
            r#"{"messages":[{"body":"a","priority":1}]}"#,
        ),
        ("/v1/topics", r#"{"name":"t"}"#),
        ("/v1/queues", r#"{"name":"small","maxMessageBytes":1024}"#),
        ("/v1/topics/t/subscriptions", r#"{"queue":"small"}"#),
        ("/v1/topics/t/messages", &too_large),
    ] {
        send(reqwest::Method::POST, route, body);
    }
    let rate = "/api/v1/consumer-groups/g/queues/orders/rate";
    send(reqwest::Method::PUT, rate, r#"{"count":1,"per":1}"#);
    let page_with = |route: &'static str, series: &[&str]| {
        let page = eventually(|| {
            let request = request(reqwest::Method::GET, route);
            let page = block_on(async { request.send().await?.text().await }).ok()?;
            let has_all = series.iter().all(|name| page.contains(name));
            (has_all && !page.contains("partial=")).then_some(page)
        });
        (route, page)
    };
    // A node counts only the jobs that end in partitions that it leads.
    eventually(|| {
        ok_or_retry(cluster.ctl(1, "queue send done job --keep 1m"), &[])?;
        ok_or_retry(cluster.ctl(1, "--yes queue purge done"), &[])?;
        let (_, page) = page_with("/metrics/prometheus", &LATE_TOTALS);
        page.contains("laneway_jobs_total").then_some(())
    });
    let detailed = page_with("/metrics/detailed", &LATE_DETAILS);
    [page_with("/metrics/prometheus", &LATE_TOTALS), detailed]
}

/// One row for each metric of a page, by name.
fn table(page: &str) -> String {
    let mut rows: BTreeMap<&str, (&str, BTreeSet<&str>, &str)> = BTreeMap::new();
    let mut current = "";
    for line in page.lines() {
        if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' ')) {
            rows.entry(name).or_default().2 = help;
            current = name;
        } else if let Some((_, kind)) = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
            rows.entry(current).or_default().0 = kind;
        } else if let Some((_, labels)) = line.split_once('{') {
            let names = labels
                .split(',')
                .filter_map(|label| Some(label.split_once('=')?.0));
            rows.entry(current)
                .or_default()
                .1
                .extend(names.filter(|name| *name != "le"));
        }
    }
    let mut text = String::from("| Metric | Type | Labels | Help |\n| --- | --- | --- | --- |\n");
    for (name, (kind, labels, help)) in rows {
        let labels: Vec<_> = labels.iter().map(|label| format!("`{label}`")).collect();
        writeln!(text, "| `{name}` | {kind} | {} | {help} |", labels.join(", ")).unwrap();
    }
    text
}

/// The string literals of a source file, without its tests.
fn literals(file: &Path) -> Vec<String> {
    let source = fs::read_to_string(file).unwrap();
    let code = source.split("#[cfg(test)]").next().unwrap();
    let of_line = |line: &str| {
        line.split('"')
            .skip(1)
            .step_by(2)
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    code.lines().flat_map(of_line).collect()
}

#[test]
fn metrics_reference_is_current_and_complete() {
    let file = path("docs/metrics.md");
    let kept = fs::read_to_string(&file).unwrap();
    let mut current = kept.split_once(MARKER).unwrap().0.to_owned() + MARKER;
    for (route, page) in scrape() {
        write!(current, "\n## `{route}`\n\n{}", table(&page)).unwrap();
    }
    if std::env::var_os("LANEWAY_BLESS").is_some() {
        fs::write(&file, &current).unwrap();
    } else {
        assert!(
            kept == current,
            "docs/metrics.md is out of date: run this test with LANEWAY_BLESS=1"
        );
    }

    // In these files only help texts end with a full stop. So this finds a series that `scrape` does not
    // bring about.
    for entry in fs::read_dir(path("crates/laneway-http/src/admin")).unwrap() {
        let file = entry.unwrap().path();
        let literals = if file.is_file() {
            literals(&file)
        } else {
            Vec::new()
        };
        for help in literals
            .iter()
            .filter(|text| text.contains(' ') && text.ends_with('.'))
        {
            assert!(
                current.contains(help),
                "make scrape() bring about the series {help:?} of {file:?}"
            );
        }
    }
    let tyo = literals(&path("crates/laneway-tyo/src/metrics.rs"));
    let is_name = |text: &&String| {
        text.contains('_') && text.bytes().all(|byte| byte == b'_' || byte.is_ascii_lowercase())
    };
    let in_code: BTreeSet<_> = tyo.iter().filter(is_name).map(String::as_str).collect();
    let listed = current
        .lines()
        .filter_map(|line| line.strip_prefix("| `tyo_mq_")?.split('`').next());
    assert_eq!(
        listed.collect::<BTreeSet<_>>(),
        in_code,
        "edit the tyo-mq table of docs/metrics.md"
    );
}
