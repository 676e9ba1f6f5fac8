//! Configuration by flags and variables.

use std::fs;
use std::path::Path;

use crate::broker::laneway;

/// Runs `check-config`. Returns whether it passed, and all its output with single spaces.
fn check(dir: &Path, args: &str, environment: &[(&str, &str)]) -> (bool, String) {
    let mut command = laneway();
    command
        .current_dir(dir)
        .env_clear()
        .envs(environment.iter().copied());
    let output = command
        .arg("check-config")
        .args(args.split_whitespace())
        .output()
        .unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (
        output.status.success(),
        text.split_whitespace().collect::<Vec<_>>().join(" "),
    )
}

#[test]
fn flags_win_over_variables_and_variables_over_files() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().canonicalize().unwrap();
    fs::create_dir(dir.join("etc")).unwrap();
    fs::write(
        dir.join("etc/node.toml"),
        "node = 7\n[http]\nconnections_max = 5\n",
    )
    .unwrap();
    fs::write(
        dir.join("etc/cluster.toml"),
        "name = 'file'\npartitions = 9\nreplicas = 3\n",
    )
    .unwrap();
    let environment = [
        ("LANEWAY_NODE", "1"),
        ("LANEWAY_NAME", "123"),
        ("LANEWAY_PARTITIONS", ""),
        ("LANEWAY_NODES", "1=127.0.0.1:1, 2=127.0.0.1:2\r\n"),
        ("LANEWAY_DATA_DIR", "data"),
        ("LANEWAY_HTTP_API_KEYS", "False"),
        ("LANEWAY_WEBHOOKS_DENY", "10.0.0.0/8,::1"),
    ];
    let (passed, text) = check(
        &dir,
        "etc/node.toml --node 2 --storage-wal-segment-bytes 2MiB",
        &environment,
    );
    assert!(passed, "{text}");
    for line in [
        "ok: cluster 123, node 2",
        "node 1 at 127.0.0.1:1",
        &format!("data in {}/data ", dir.display()),
        "node = 2 # --node",
        "name = \"123\" # LANEWAY_NAME",
        "replicas = 3 # etc/cluster.toml",
        "partitions = 9 # etc/cluster.toml",
        "http.connections_max = 5 # etc/node.toml",
        "http.api_keys = false # LANEWAY_HTTP_API_KEYS",
        "raft.heartbeat_ms = 100 # default",
        "storage.wal_segment_bytes = 2097152 # --storage-wal-segment-bytes",
        "webhooks.deny = [\"10.0.0.0/8\",\"::1\"] # LANEWAY_WEBHOOKS_DENY",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }
}

#[test]
fn quotes_from_an_env_file_are_not_part_of_a_value() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().canonicalize().unwrap();
    let key = format!("'{}'", "07".repeat(32));
    let environment = [
        ("LANEWAY_DATA_DIR", "\"/srv/data\"\r"),
        ("LANEWAY_NODE", "'7'"),
        ("LANEWAY_PARTITIONS", "\"\""),
        ("LANEWAY_HTTP_API_KEYS", "\"false\""),
        ("LANEWAY_WEBHOOKS_DENY", "\"10.0.0.0/8\", \"::1\""),
        ("LANEWAY_LOG", "\"laneway_node=debug,info\""),
        ("LANEWAY_ENCRYPTION_KEYS", &key),
    ];
    let (passed, text) = check(&dir, "", &environment);
    assert!(passed, "{text}");
    for line in [
        "node 7,",
        "data in /srv/data ",
        "partitions = 4 # default",
        "deny = [\"10.0.0.0/8\",\"::1\"]",
    ] {
        assert!(text.contains(line), "{line}: {text}");
    }

    // Release 0.2 kept the quotes, and its data must still be found.
    fs::create_dir_all(dir.join("\"/srv/data\"")).unwrap();
    let (_, text) = check(&dir, "", &environment);
    assert!(
        text.contains(&format!("data in {}/\"/srv/data\" ", dir.display())),
        "{text}"
    );
}

#[test]
fn service_variables_change_nothing_and_misspellings_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let injected = [
        ("LANEWAY_PORT", "tcp://127.0.0.1:1"),
        ("LANEWAY_PORT_6632_TCP_ADDR", "127.0.0.1"),
        ("LANEWAY_SERVICE_HOST", "127.0.0.1"),
        ("LANEWAY_SERVICE_PORT_HTTP", "1"),
        ("LANEWAY_TYO_PORT", "tcp://127.0.0.1:1"),
    ];
    assert_eq!(
        check(dir.path(), "", &injected),
        (true, check(dir.path(), "", &[]).1)
    );
    let (passed, text) = check(dir.path(), "", &[("LANEWAY_HTTP_API_KEY", "true")]);
    assert!(passed && text.contains("names no setting"), "{text}");
}

#[test]
fn invalid_value_names_its_variable() {
    let dir = tempfile::tempdir().unwrap();
    for (variable, value, wanted) in [
        ("LANEWAY_NODE", "laneway-0", "a number"),
        ("LANEWAY_NODE", "70000", "a whole number from 0 to 65535"),
        ("LANEWAY_REPLICAS", "10", "from 0 to 9"),
        ("LANEWAY_ZONE", "a b", "letters, digits"),
        ("LANEWAY_PARTITIONS", "0", "from 1 to 1024"),
        ("LANEWAY_NODES", "a:1,b:1", "a list such as"),
        ("LANEWAY_NODES", "1=a", "host:port"),
        ("LANEWAY_HTTP_API_KEYS", "maybe", "true or false"),
        ("LANEWAY_RAFT_HEARTBEAT_MS", "soon", "not a duration"),
    ] {
        let (passed, text) = check(dir.path(), "", &[(variable, value)]);
        assert!(
            !passed && text.starts_with(&format!("laneway: {variable}: ")) && text.contains(wanted),
            "{text}"
        );
    }
}

#[test]
fn check_config_prints_the_memory_plan() {
    let dir = tempfile::tempdir().unwrap();
    for (args, lines) in [
        (
            "--process-bytes-max 256MiB",
            ["stored state 62.4 MiB", "margin 48.0 MiB sum 256.0 MiB"],
        ),
        (
            "--memory-bytes-max 60MiB",
            ["share of Read 30.0 MiB", "margin 0.0 MiB sum 100.0 MiB"],
        ),
    ] {
        let (passed, text) = check(dir.path(), args, &[]);
        assert!(passed && lines.iter().all(|line| text.contains(line)), "{text}");
    }
}

#[test]
fn check_config_shows_no_secret() {
    let dir = tempfile::tempdir().unwrap();
    let key = "5ec2e7ab".repeat(8);
    fs::write(dir.path().join("master.key"), &key).unwrap();
    let environment = [
        ("LANEWAY_ENCRYPTION_KEYS", key.as_str()),
        ("LANEWAY_MASTER_KYE", &key),
        ("LANEWAY_HTTP_JWT_AUDIENCE", "laneway"),
        (
            "LANEWAY_HTTP_JWT_KEYS_URL",
            "https://me:5ec2e7@127.0.0.1:1/keys?token=5ec2e7",
        ),
    ];
    let (passed, text) = check(
        dir.path(),
        "--master-key-file master.key --http-api-keys",
        &environment,
    );
    assert!(
        passed && text.contains("API keys and JWT") && !text.contains("5ec2e7"),
        "{text}"
    );
}
