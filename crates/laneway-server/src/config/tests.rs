use std::fs;
use std::path::Path;

use laneway_node::FeatureLevel;

use super::*;

#[track_caller]
fn check(cluster: &str, node: &str, wanted: Result<(), &str>) {
    let path = Path::new("x.toml");
    let result = parse::cluster_file(path, cluster).and_then(|cluster| {
        parse::node_file(path, node).and_then(|node| Setup::check(&cluster, path, &node, path))
    });
    match (result, wanted) {
        (Ok(_), Ok(())) => {}
        (Err(error), Err(text)) => {
            let message = error.to_string();
            assert!(message.contains(text), "{message}");
            assert!(!message.contains('\n'), "{message}");
        }
        (result, wanted) => panic!("{result:?}, wanted {wanted:?}"),
    }
}

#[test]
fn empty_files_mean_the_defaults() {
    check("", "", Ok(()));
}

#[test]
fn files_that_changed_places_are_told() {
    check(
        "",
        "name = \"three\"\npartitions = 4\n",
        Err("x.toml: this is a cluster file, not a node file: give the node file"),
    );
    check(
        "node = 1\nlisten = \"127.0.0.1:1\"\n",
        "",
        Err("x.toml: this is a node file, not a cluster file: give the cluster file"),
    );
}

#[test]
fn unknown_keys_are_refused_by_name_and_line() {
    check(
        "",
        "node = 1\nlisten_port = 6632\n",
        Err("x.toml:2: unknown field `listen_port`"),
    );
    check(
        "[limits]\nlanes = 1\n",
        "",
        Err("x.toml:2: unknown field `lanes`"),
    );
    check(
        "",
        "[storage]\nwal_segments = 3\n",
        Err("unknown field `wal_segments`"),
    );
    check("", "[tyo]\nport = 1\n", Err("x.toml:2: unknown field `port`"));
    check(
        "",
        "[nodes]\n",
        Err("x.toml:1: nodes belongs in the cluster file"),
    );
}

#[test]
fn keys_in_another_tables_place_are_sent_home() {
    check(
        "",
        "[http]\nencryption_key_file = \"keys\"\n",
        Err("x.toml:2: encryption_key_file belongs above the first [table] of the file"),
    );
    check(
        "",
        "jwt_key_file = \"keys\"\n",
        Err("x.toml:1: jwt_key_file belongs under [http]"),
    );
    check(
        "",
        "node = 1\n[limits]\nlanes_max = 5\n",
        Err("x.toml:3: lanes_max belongs in the cluster file"),
    );
    check(
        "partitions = 4\nlisten = \"127.0.0.1:1\"\n",
        "",
        Err("x.toml:2: listen belongs in the node file"),
    );
    check(
        "[limits]\nheartbeat_ms = 1\n",
        "",
        Err("x.toml:2: heartbeat_ms belongs under [raft]"),
    );
}

#[test]
fn wrong_types_are_refused() {
    check(
        "partitions = \"four\"",
        "",
        Err("x.toml:1: partitions: invalid type"),
    );
    check(
        "partitions = -1",
        "",
        Err("x.toml:1: partitions: invalid value: integer `-1`, expected a whole number from 0 to 65535;"),
    );
    check(
        "partitions = 99999999999999999999",
        "",
        Err("x.toml:1: partitions: "),
    );
    check("", "node = 1.5", Err("x.toml:1: node: invalid type"));
    check("", "node = ", Err("x.toml:1: node: "));
    check("", "listen = 6632", Err("x.toml:1: listen: invalid type"));
    check("", "limits = 1", Err("x.toml:1: limits: invalid type"));
    check(
        "",
        "node = 1\nlimits = [500]",
        Err("x.toml:2: limits: expected a table, not an array: write its keys under [limits];"),
    );
    check(
        "",
        "[[http]]\napi_keys = true",
        Err("x.toml:1: expected a table, not an array: write its keys under [http];"),
    );
}

#[test]
fn refused_values_are_named_with_their_table() {
    check(
        "[limits]\nlanes_max = 1\n\n# [raft]\n[ raft ] \n heartbeat_ms=true",
        "",
        Err("x.toml:6: raft.heartbeat_ms: invalid type"),
    );
    check(
        "",
        "node = 1\nhttp = { body_bytes_max = 9, connections_max = true }",
        Err("x.toml:2: connections_max: invalid type"),
    );
    check("", "node = 1\nnode = 2", Err("x.toml:2: node: duplicate key"));
    check("", "node", Err("x.toml:1: "));
}

#[test]
fn values_out_of_range_are_refused() {
    check(
        "partitions = 0",
        "",
        Err("partitions = 0: it must be from 1 to 1024"),
    );
    check(
        "name = \"a b\"",
        "",
        Err("name = \"a b\": it must be 1 to 64 letters"),
    );
    check(
        "[raft]\nelection_ms_min = 60",
        "",
        Err("raft.election_ms_min = 60: it must be from 200 (twice raft.heartbeat_ms) to 300000"),
    );
    check(
        "[raft]\nheartbeat_ms = 150",
        "",
        Err("raft.election_ms_min = 200: it must be from 300 (twice raft.heartbeat_ms) to 300000"),
    );
    check(
        "[raft]\nelection_ms_max = 150",
        "",
        Err("raft.election_ms_max = 150: it must be from 201 (above raft.election_ms_min) to 600000"),
    );
    check(
        "[raft]\nheartbeat_ms = 9000000000000000000",
        "",
        Err("raft.heartbeat_ms = 9000000000000000000: it must be from 1 to 150000"),
    );
    check("", "node = 0", Err("node = 0"));
    check(
        "",
        "data_dir = \"\"",
        Err("data_dir = \"\": it must be a directory path"),
    );
    check(
        "",
        "data_dir = \"a\\u0000b\"",
        Err("data_dir = \"a\\0b\": it must be"),
    );
    check(
        "",
        "listen = \"localhost\"",
        Err("listen = \"localhost\": it must be an IP address or localhost, and a port"),
    );
    check("", "listen = \"127.0.0.1:66320\"", Err("a port up to 65535"));
    check(
        "",
        "[storage]\nwal_segment_bytes = 4096",
        Err("storage.wal_segment_bytes = 4096: it must be from 1048576 to 1073741824"),
    );
    check(
        "",
        "[http]\ngroup_start_default = \"old\"",
        Err("x.toml:2: http.group_start_default: unknown variant `old`"),
    );
    check(
        "",
        "[limits]\nin_flight_bytes_max = 5",
        Err("limits.in_flight_bytes_max = 5: it must be at least 1048576, limits.entry_bytes_max"),
    );
    check(
        "",
        "[http]\nbody_bytes_max = 0",
        Err("http.body_bytes_max = 0: it must be at least 1"),
    );
}

/// A cluster file with these (node, peer) pairs.
fn nodes(list: &[(u32, &str)]) -> String {
    let table = |(node, peer): &(u32, &str)| format!("[[nodes]]\nnode = {node}\npeer = {peer:?}\n");
    list.iter().map(table).collect()
}

#[test]
fn lists_of_nodes_are_checked() {
    let check_nodes = |list: &[(u32, &str)], wanted| check(&nodes(list), "", wanted);
    check_nodes(&[(1, "127.0.0.1:7632")], Ok(()));
    check_nodes(&[(1, "a.example:7632"), (65_535, "[::1]:1")], Ok(()));
    check_nodes(
        &[(0, "a:1"), (1, "b:1")],
        Err("nodes.node = 0: it must be at least 1"),
    );
    check_nodes(
        &[(65_536, "a:1")],
        Err("x.toml:2: nodes.node: invalid value: integer `65536`, expected a whole number from 0 to 65535"),
    );
    check_nodes(
        &[(1, "a:1"), (1, "b:1")],
        Err("nodes.node = 1: it must be unique in [[nodes]]"),
    );
    check_nodes(
        &[(1, "a:1"), (2, "A:1")],
        Err("nodes.peer = \"A:1\": it must be unique in [[nodes]]"),
    );
    check_nodes(
        &[(1, "a")],
        Err("nodes.peer = \"a\": it must be a reachable host:port"),
    );
    check_nodes(&[(1, "a:0")], Err("nodes.peer = \"a:0\": it must be"));
    check_nodes(
        &[(2, "a:1"), (3, "b:1")],
        Err("node = 1: it must be one of the nodes that the cluster file lists in [[nodes]]: 2, 3"),
    );
    let many: Vec<_> = (1..=1025).map(|node| (node, format!("a:{node}"))).collect();
    let many: Vec<_> = many.iter().map(|(node, peer)| (*node, &**peer)).collect();
    check_nodes(&many[..1024], Ok(()));
    check_nodes(
        &many,
        Err("[[nodes]] = 1025 tables: it must be at most 1024 tables"),
    );
    check("[[nodes]]\nnode = 1", "", Err("x.toml:1: missing field `peer`"));
    check(
        "[[nodes]]\nnode = 1\nport = 5",
        "",
        Err("x.toml:3: unknown field `port`"),
    );
    check("[nodes]\nnode = 1", "", Err("x.toml:1: "));
}

#[test]
fn peer_listener_is_an_address_of_this_machine() {
    let list = nodes(&[(1, "a.example:7632"), (2, "b.example:7632")]);
    let check_listen = |node: &str, wanted| check(&list, node, wanted);
    check_listen("peer_listen = \"0.0.0.0:7632\"", Ok(()));
    for bad in ["a.example:7632", "127.0.0.1", "127.0.0.1:0", "7632"] {
        check_listen(
            &format!("peer_listen = {bad:?}"),
            Err("it must be an IP address and a port from 1 to 65535"),
        );
    }
    check_listen(
        "listen = \"10.0.0.1:7632\"\npeer_listen = \"10.0.0.1:7632\"",
        Err("listen = \"10.0.0.1:7632\": it must be different from the peer address"),
    );
    check(
        "",
        "peer_listen = \"0.0.0.0:7632\"",
        Err("it must be left out unless the cluster file has [[nodes]]"),
    );
}

#[test]
fn peers_are_those_of_the_list() {
    let path = Path::new("x.toml");
    let of = |cluster: &str, node: &str| {
        let (cluster, node) = (
            parse::cluster_file(path, cluster).unwrap(),
            parse::node_file(path, node).unwrap(),
        );
        Setup::check(&cluster, path, &node, path).unwrap().node.peers
    };
    assert!(of("", "").is_none());
    let list = nodes(&[(2, "b:2"), (1, "a:1")]);
    let takeover = "generation_takeover_ms = 500\n";
    let peers = of(&format!("{takeover}{list}"), "node = 2").unwrap();
    assert_eq!((peers.listen.as_str(), peers.takeover_ms), ("b:2", 500));
    let addresses: Vec<_> = peers
        .addresses
        .iter()
        .map(|(node, peer)| (*node, peer.as_str()))
        .collect();
    assert_eq!(addresses, [(1, "a:1"), (2, "b:2")]);
    let elsewhere = of(
        &format!("{takeover}{list}"),
        "node = 1\npeer_listen = \"0.0.0.0:9\"",
    )
    .unwrap();
    assert_eq!(elsewhere.listen, "0.0.0.0:9");
    assert_eq!(elsewhere.fingerprint, peers.fingerprint);
    assert_ne!(of(&list, "").unwrap().fingerprint, peers.fingerprint);
}

#[test]
fn paths_are_relative_to_the_node_file() {
    let dir = tempfile::tempdir().unwrap();
    let node_file = dir.path().join("node-1.toml");
    fs::write(&node_file, "cluster_file = \"c.toml\"\ndata_dir = \"data/1\"\n").unwrap();
    let missing = Setup::load(&node_file).unwrap_err().to_string();
    assert!(
        missing.contains("c.toml") && missing.contains("cluster_file"),
        "{missing}"
    );
    fs::write(dir.path().join("c.toml"), "name = \"here\"\npartitions = 2\n").unwrap();
    let config = Setup::load(&node_file).unwrap();
    assert_eq!(config.node.data_dir, dir.path().join("data/1"));
    assert_eq!(
        (config.node.cluster.as_str(), config.node.partitions),
        ("here", 2)
    );
}

#[test]
fn files_are_read_as_editors_save_them() {
    let dir = tempfile::tempdir().unwrap();
    let node = "listen = 'localhost:7000'\nencryption_key_file = 'keys'\nlog_level = 'WARNING'\n\
        [limits]\nleader_wait_ms = '30s'\npop_bytes_max = '1GiB'\n[http]\nallowed_origins = 'https://a.example/'\n";
    let encodings: [fn(&str) -> Vec<u8>; 3] = [
        |text| format!("\u{feff}{}", text.replace('\n', "\r\n")).into(),
        |text| format!("{}\r", text.trim_end()).into(),
        |text| {
            format!("\u{feff}{text}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
    ];
    for encode in encodings {
        let key = "07".repeat(32);
        for (file, text) in [
            ("node.toml", node),
            ("cluster.toml", "limits.kept_answer_ms = '2m'"),
            ("keys", &key),
        ] {
            fs::write(dir.path().join(file), encode(text)).unwrap();
        }
        let config = Setup::load(&dir.path().join("node.toml")).unwrap();
        let limits = &config.node.limits;
        assert_eq!(
            (limits.leader_wait_ms, limits.pop_bytes_max, limits.kept_answer_ms),
            (30_000, 1 << 30, 120_000)
        );
        assert_eq!(config.listen.to_string(), "127.0.0.1:7000");
        assert_eq!(config.node.encryption_keys[0].0, [7; 32]);
        assert_eq!(
            config.http.allowed_origins,
            [laneway_http::Origin::parse("https://a.example").unwrap()]
        );
    }
}

#[test]
fn unclear_settings_name_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(dir.path().join("cluster.toml"), "").unwrap();
    for (text, cause) in [
        (
            "[limits]\npop_bytes_max = '1G'",
            ":2: limits.pop_bytes_max: \"1G\" is ambiguous",
        ),
        ("[limits]\nleader_wait_ms = 30s", "need quotes"),
        ("master_key_file = 'laneway-data/master.key'", "outside data_dir"),
        ("http.api_keys = true", "master_key_file"),
        ("node\u{a0}= 1", "no-break space"),
        ("limits.messages_in_flight_max = 0", "at least 1"),
        ("limits.entries_in_flight_max = 9", "from 1 to 8"),
        ("process_bytes_max = '32MiB'", "at least 67108864"),
        ("memory_bytes_max = '512KiB'", "at least 4194304"),
        ("log_level = 'verbose'", "error, warn, info"),
        ("[http]\nlog_level = 'info'", "log_level belongs above"),
        ("http.allowed_origins = '*'", "no path or wildcard"),
        ("http.allowed_origins = 5", "a string or a list"),
        ("http.jwt_role_claims = 'scope'", "tokens are not checked"),
        (
            "[http]\njwt_audience = 'a'\njwt_keys_url = 'me:hunter2@localhost/keys'",
            "starts with https://",
        ),
        ("http.jwt_keys_url = 'https://localhost'", "http.jwt_audience"),
        ("http.jwt_keys_ca_file = 'ca.pem'", "an https URL"),
        (
            "[http]\njwt_audience = 'a'\njwt_keys_url = 'https://localhost'\njwt_keys_ca_file = 'cluster.toml'",
            "PEM certificates",
        ),
    ] {
        fs::write(&file, text).unwrap();
        let error = Setup::load(&file).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn archive_settings_have_the_library_defaults_and_name_their_faults() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("node.toml");
    fs::write(dir.path().join("cluster.toml"), "").unwrap();
    let load = |text: &str| {
        fs::write(&file, format!("[archive]\n{text}")).unwrap();
        Setup::load(&file).map(|setup| setup.archive)
    };
    assert_eq!(load("").unwrap(), None);
    let defaults = laneway_archive::ArchiveSettings::new("file:///mnt/prod");
    assert_eq!(load("url = 'file:///mnt/prod'").unwrap(), Some(defaults));
    let forever = load("url = 'file:///mnt/prod'\nretain = 'Forever'");
    assert_eq!(forever.unwrap().unwrap().retain, None);
    for (text, cause) in [
        ("url = 'backups/prod'", "s3://bucket/prefix"),
        ("url = 's3://me:hunter2@backups'", "archive.credentials_file"),
        ("url = 's3://b'\nendpoint = 'localhost:9000'", "https://"),
        ("url = 'file:///mnt/prod'\nkey_file = 'cluster.toml'", "32 bytes"),
        ("interval = '999ms'", "from 1s to 1h"),
        ("retain = '7000'", "with a unit"),
    ] {
        let error = load(text).unwrap_err().to_string();
        assert!(error.contains(cause) && !error.contains("hunter2"), "{error}");
    }
}

#[test]
fn shipped_files_are_valid() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-config");
    for (name, nodes) in [("one", 1), ("three", 3), ("five", 5)] {
        let mut addresses = std::collections::BTreeSet::new();
        for node in 1..=nodes {
            let config = Setup::load(&folder.join(name).join(format!("node-{node}.toml"))).unwrap();
            assert_eq!((config.node.node, config.node.cluster.as_str()), (node, name));
            assert!(addresses.insert(config.listen.to_string()));
            // That is the folder of `laneway dev`, which is removed when one has done with it.
            let data_dir = config.node.data_dir.to_string_lossy().into_owned();
            assert!(!data_dir.contains(DATA_DIR_DEFAULT), "{data_dir}");
            let peers = config.node.peers.unwrap();
            assert_eq!(peers.addresses.len(), usize::from(nodes));
            assert!(addresses.insert(peers.listen));
        }
    }
}

/// `Default: …` of each key's comment is what the key really defaults to.
#[test]
fn documented_defaults_are_the_defaults() {
    let cluster = toml::Value::try_from(raw::RawClusterFile::default()).unwrap();
    let node = toml::Value::try_from(raw::RawNodeFile::default()).unwrap();
    let structs = [
        ("RawWebhooks", &node["webhooks"]),
        ("RawTyo", &node["tyo"]),
        ("RawArchive", &node["archive"]),
        ("RawClusterFile", &cluster),
        ("RawClusterLimits", &cluster["limits"]),
        ("RawRaft", &cluster["raft"]),
        ("RawNodeFile", &node),
        ("RawLimitSettings", &node["limits"]),
        ("RawStorage", &node["storage"]),
        ("RawHttpSettings", &node["http"]),
    ];
    let mut keys = 0;
    for (name, values) in structs {
        for (key, _, default) in documented(name) {
            assert_eq!(values[&key].to_string(), default, "{name}.{key}");
            keys += 1;
        }
    }
    let leaves = |value: &toml::Value| {
        value
            .as_table()
            .unwrap()
            .iter()
            .filter(|(key, value)| !value.is_table() && *key != "nodes")
            .count()
    };
    assert_eq!(
        keys,
        structs.iter().map(|(_, values)| leaves(values)).sum::<usize>(),
        "a key has no `Default:`"
    );
}

/// `from A to B` or `at most B` of each key's comment is what is accepted.
#[test]
fn documented_ranges_are_the_ranges() {
    let files = [
        ("RawClusterFile", "", true),
        ("RawClusterLimits", "[limits]\n", true),
        ("RawRaft", "[raft]\n", true),
        ("RawNodeFile", "", false),
        ("RawLimitSettings", "[limits]\n", false),
        ("RawStorage", "[storage]\n", false),
        ("RawHttpSettings", "[http]\n", false),
    ];
    let mut ranges = 0;
    for (name, table, in_cluster) in files {
        for (key, unit, _) in documented(name) {
            let set = |value: u64, wanted| {
                let text = format!("{table}{key} = {value}");
                let (cluster, node) = if in_cluster { (&*text, "") } else { ("", &*text) };
                check(cluster, node, wanted);
            };
            if let Some(min) = number_after(&unit, "from ") {
                ranges += 1;
                set(min, Ok(()));
                if min > 0 {
                    set(min - 1, Err(key.as_str()));
                }
            }
            let max = number_after(&unit, "from ").and_then(|_| number_after(&unit, " to "));
            if let Some(max) = max.or_else(|| number_after(&unit, "at most ")) {
                set(max + 1, Err(key.as_str()));
            }
        }
    }
    assert!(ranges > 30, "only {ranges} keys have a range");
}

fn number_after(text: &str, word: &str) -> Option<u64> {
    let digits = text
        .split_once(word)?
        .1
        .split(|c: char| !c.is_ascii_digit())
        .next()?;
    digits.parse().ok()
}

/// The keys of a struct of `raw` with the units and defaults that their comments name.
fn documented(name: &str) -> Vec<(String, String, String)> {
    let source = concat!(
        include_str!("raw/cluster.rs"),
        include_str!("raw/node.rs"),
        include_str!("raw/http.rs"),
        include_str!("raw/services.rs")
    );
    let body = source
        .split_once(&format!(" struct {name} {{"))
        .unwrap()
        .1
        .split_once("\n}")
        .unwrap()
        .0;
    let mut found = Vec::new();
    let mut default = None;
    for line in body.lines().map(str::trim) {
        if let Some((unit, rest)) = line.split_once(" Default: `") {
            default = Some((unit.to_owned(), rest.split_once('`').unwrap().0.to_owned()));
        } else if let Some(key) = line.strip_prefix("pub ")
            && let Some((unit, default)) = default.take()
        {
            found.push((key.split_once(':').unwrap().0.to_owned(), unit, default));
        }
    }
    found
}

#[test]
fn attribute_prefix_is_compared_between_nodes_unless_it_is_the_default() {
    let dir = tempfile::tempdir().unwrap();
    let (file, list) = (dir.path().join("node.toml"), nodes(&[(1, "a:1")]));
    fs::write(&file, "").unwrap();
    let load = |prefix: &str| {
        fs::write(
            dir.path().join("cluster.toml"),
            format!("attribute_prefix = {prefix:?}\n{list}"),
        )
        .unwrap();
        Setup::load(&file).map(|setup| {
            (
                setup.node.settings.attribute_prefix,
                setup.node.peers.unwrap().fingerprint,
            )
        })
    };
    let without = Setup::check(
        &parse::cluster_file(&file, &list).unwrap(),
        &file,
        &raw::RawNodeFile::default(),
        &file,
    );
    let without = without.unwrap().node.peers.unwrap().fingerprint;
    assert_eq!(load("laneway.").unwrap().1, without);
    let (prefix, fingerprint) = load("acme.").unwrap();
    assert_eq!(prefix, "acme.");
    assert!(![without, load("other.").unwrap().1].contains(&fingerprint));
    for bad in ["", "a b"] {
        assert!(load(bad).unwrap_err().to_string().contains("attribute_prefix"));
    }
}

#[test]
fn a_removed_setting_says_to_remove_it() {
    let wanted = Err("x.toml:2: omit_burst_for_old_clients no longer exists: remove it");
    check("", "[http]\nomit_burst_for_old_clients = true", wanted);
}

#[test]
fn a_node_offers_only_its_own_level_or_the_previous_one() {
    let (floor, latest) = (FeatureLevel::FLOOR.0, FeatureLevel::LATEST.0);
    let range = format!("it must be from {floor} to {latest}");
    for (level, wanted) in [
        (0, Ok(())),
        (floor - 1, Err(range.as_str())),
        (floor, Ok(())),
        (latest, Ok(())),
        (latest + 1, Err(range.as_str())),
    ] {
        check("", &format!("feature_level_max = {level}"), wanted);
    }
}
