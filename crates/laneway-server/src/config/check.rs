//! The range of every value.

use std::path::{Path, PathBuf};

use laneway_node::{FeatureLevel, NAMES_BYTES_MAX, PARTITIONS_MAX};

use super::raw::{RawClusterFile, RawHttpSettings, RawLimitSettings, RawNodeFile, RawStorage};
use super::{ConfigError, parse, values};
use crate::logging;

/// Longest name of a cluster, in bytes.
const CLUSTER_NAME_BYTES_MAX: usize = 64;

/// Smallest WAL segment, in bytes.
const WAL_SEGMENT_BYTES_MIN: u64 = 1024 * 1024;

/// See [`WAL_SEGMENT_BYTES_MIN`].
const WAL_SEGMENT_BYTES_MAX: u64 = 1024 * 1024 * 1024;

/// With the largest command on top of it an entry must fit a frame between nodes.
const ENTRY_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// Longest time of Raft's timing, in ms: a node without a leader for minutes serves nobody.
const RAFT_MS_MAX: u64 = 600_000;

/// Shortest time before new data may take a node's place, in ms: below it a short hiccup would pass for a
/// death.
const TAKEOVER_MS_MIN: u64 = 100;

/// See [`TAKEOVER_MS_MIN`].
const TAKEOVER_MS_MAX: u64 = 3_600_000;

/// Clocks that are further apart are wrong.
const CLOCK_SKEW_SECONDS_MAX: u64 = 3600;

/// Longest transaction id that fits a stored frame, in bytes.
const TRANSACTION_ID_BYTES_MAX: u64 = 65_535;

fn name(key: &'static str, name: &str, checker: &Checker<'_>) -> Result<(), ConfigError> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if name.is_empty() || name.len() > CLUSTER_NAME_BYTES_MAX || !name.chars().all(plain) {
        return Err(checker.refusal(
            key,
            quoted(name),
            "1 to 64 letters, digits, dots, underscores or hyphens",
        ));
    }
    Ok(())
}

pub(super) fn cluster(raw: &RawClusterFile, checker: &Checker<'_>) -> Result<(), ConfigError> {
    name("name", &raw.name, checker)?;
    checker.within("partitions", raw.partitions.into(), 1, PARTITIONS_MAX.into())?;
    checker.within(
        "generation_takeover_ms",
        raw.generation_takeover_ms,
        TAKEOVER_MS_MIN,
        TAKEOVER_MS_MAX,
    )?;
    checker.within("replicas", raw.replicas.into(), 0, 9)?;
    name("attribute_prefix", &raw.attribute_prefix, checker)?;
    let limits = &raw.limits;
    checker.at_least("limits.lanes_max", limits.lanes_max.into(), 1)?;
    checker.at_least("limits.queues_max", limits.queues_max.into(), 1)?;
    checker.at_least("limits.groups_max", limits.groups_max.into(), 1)?;
    checker.at_least("limits.kept_answers_max", limits.kept_answers_max.into(), 1)?;
    checker.at_least("limits.kept_answer_ms", limits.kept_answer_ms, 1)?;
    checker.within(
        "limits.names_bytes_max",
        count(limits.names_bytes_max),
        1,
        count(NAMES_BYTES_MAX),
    )?;
    let transaction_id_bytes_max = count(limits.transaction_id_bytes_max);
    checker.within(
        "limits.transaction_id_bytes_max",
        transaction_id_bytes_max,
        36,
        TRANSACTION_ID_BYTES_MAX,
    )?;
    let timing = &raw.raft;
    checker.within("raft.heartbeat_ms", timing.heartbeat_ms, 1, RAFT_MS_MAX / 4)?;
    checker.within_other(
        ("raft.election_ms_min", timing.election_ms_min),
        (timing.heartbeat_ms * 2, "twice raft.heartbeat_ms"),
        RAFT_MS_MAX / 2,
    )?;
    checker.within_other(
        ("raft.election_ms_max", timing.election_ms_max),
        (timing.election_ms_min + 1, "above raft.election_ms_min"),
        RAFT_MS_MAX,
    )
}

pub(super) fn node(raw: &RawNodeFile, checker: &Checker<'_>) -> Result<(), ConfigError> {
    checker.at_least("node", raw.node.into(), 1)?;
    if raw.data_dir.is_empty() || raw.data_dir.contains('\0') {
        return Err(checker.refusal("data_dir", quoted(&raw.data_dir), "a directory path"));
    }
    if logging::parse_level(&raw.log_level).is_none() {
        let wanted = "error, warn, info, debug, trace, or a filter such as info,laneway_node=debug";
        return Err(checker.refusal("log_level", quoted(&raw.log_level), wanted));
    }
    let level = FeatureLevel(raw.feature_level_max);
    let (floor, latest) = (FeatureLevel::FLOOR, FeatureLevel::LATEST);
    if level.0 != 0 && !(floor..=latest).contains(&level) {
        let wanted =
            format!("from {floor} to {latest}, or 0 for the newest: this release offers no other level");
        return Err(checker.refusal("feature_level_max", level, wanted));
    }
    if raw.memory_bytes_max > 0 {
        checker.at_least("memory_bytes_max", raw.memory_bytes_max, 4 * 1024 * 1024)?;
    }
    if raw.process_bytes_max > 0 {
        checker.at_least("process_bytes_max", raw.process_bytes_max, 64 * 1024 * 1024)?;
    }
    if !raw.zone.is_empty() {
        name("zone", &raw.zone, checker)?;
    }
    limits(&raw.limits, checker)?;
    storage(&raw.storage, checker)?;
    http(&raw.http, checker)
}

fn limits(limits: &RawLimitSettings, checker: &Checker<'_>) -> Result<(), ConfigError> {
    checker.at_least("limits.commands_max", limits.commands_max.into(), 1)?;
    checker.at_least_other(
        ("limits.in_flight_bytes_max", limits.in_flight_bytes_max.into()),
        (limits.entry_bytes_max.into(), "limits.entry_bytes_max"),
    )?;
    checker.within(
        "limits.entry_bytes_max",
        limits.entry_bytes_max.into(),
        1,
        ENTRY_BYTES_MAX,
    )?;
    checker.at_least("limits.pop_bytes_max", limits.pop_bytes_max, 1)?;
    checker.at_least("limits.pop_messages_max", limits.pop_messages_max.into(), 1)?;
    checker.at_least("limits.ack_items_max", limits.ack_items_max.into(), 1)?;
    checker.at_least("limits.resolve_scan_max", limits.resolve_scan_max.into(), 1)?;
    checker.at_least("limits.leader_wait_ms", limits.leader_wait_ms, 1)?;
    checker.at_least("limits.outcome_wait_ms", limits.outcome_wait_ms, 1)?;
    checker.at_least("limits.messages_in_flight_max", limits.messages_in_flight_max, 1)?;
    let entries = limits.entries_in_flight_max;
    checker.within("limits.entries_in_flight_max", entries.into(), 1, 8)
}

fn storage(storage: &RawStorage, checker: &Checker<'_>) -> Result<(), ConfigError> {
    checker.within(
        "storage.wal_segment_bytes",
        storage.wal_segment_bytes,
        WAL_SEGMENT_BYTES_MIN,
        WAL_SEGMENT_BYTES_MAX,
    )?;
    checker.at_least("storage.wal_segments_max", storage.wal_segments_max.into(), 2)?;
    checker.at_least("storage.checkpoint_ms_max", storage.checkpoint_ms_max, 1)?;
    checker.at_least("storage.runs_in_memory_max", count(storage.runs_in_memory_max), 1)?;
    checker.at_least(
        "storage.dedup_rows_in_memory_max",
        storage.dedup_rows_in_memory_max,
        1,
    )
}

fn http(http: &RawHttpSettings, checker: &Checker<'_>) -> Result<(), ConfigError> {
    checker.at_least("http.body_bytes_max", count(http.body_bytes_max), 1)?;
    checker.at_least_other(
        ("http.bodies_bytes_max", count(http.bodies_bytes_max)),
        (count(http.body_bytes_max), "http.body_bytes_max"),
    )?;
    checker.at_least(
        "http.responses_bytes_max",
        count(http.responses_bytes_max),
        1024 * 1024,
    )?;
    checker.at_least("http.connections_max", count(http.connections_max), 1)?;
    checker.at_least("http.head_read_timeout_ms", http.head_read_timeout_ms, 1)?;
    checker.at_least("http.body_read_timeout_ms", http.body_read_timeout_ms, 1)?;
    checker.within(
        "http.jwt_clock_skew_seconds",
        http.jwt_clock_skew_seconds,
        0,
        CLOCK_SKEW_SECONDS_MAX,
    )
}

/// As a text of the file, so that an empty one and blanks can be seen.
pub(super) fn quoted(text: &str) -> String {
    format!("{text:?}")
}

pub(super) fn count(value: usize) -> u64 {
    u64::try_from(value).expect("usize is at most 64 bits")
}

/// Refuses values of one file.
pub(super) struct Checker<'a> {
    pub(super) path: &'a Path,
}

impl Checker<'_> {
    /// Resolves the path in `key` against this file's directory.
    pub(super) fn resolve(&self, key: &'static str, value: &str) -> Result<PathBuf, ConfigError> {
        let base = self.path.parent().unwrap_or_else(|| Path::new(""));
        values::path(base, value)
            .map_err(|cause| self.refusal(key, quoted(value), format!("a valid path, but {cause}")))
    }

    /// Reads the text file that `key` names.
    pub(super) fn read(&self, key: &'static str, value: &str) -> Result<String, ConfigError> {
        let remedy = format!("check the file, or {key} in {}", self.path.display());
        parse::read(&self.resolve(key, value)?, &remedy)
    }

    pub(super) fn at_least(&self, key: &'static str, value: u64, min: u64) -> Result<(), ConfigError> {
        if value >= min {
            Ok(())
        } else {
            Err(self.refusal(key, value, format_args!("at least {min}")))
        }
    }

    pub(super) fn within(
        &self,
        key: &'static str,
        value: u64,
        min: u64,
        max: u64,
    ) -> Result<(), ConfigError> {
        let fits = (min..=max).contains(&value);
        if fits {
            Ok(())
        } else {
            Err(self.refusal(key, value, format_args!("from {min} to {max}")))
        }
    }

    /// [`Checker::at_least`] with a bound that comes from another key, so that the line names both.
    fn at_least_other(
        &self,
        (key, value): (&'static str, u64),
        (min, why): (u64, &str),
    ) -> Result<(), ConfigError> {
        if value >= min {
            Ok(())
        } else {
            Err(self.refusal(key, value, format_args!("at least {min}, {why}")))
        }
    }

    /// [`Checker::within`] with a lower bound that comes from another key.
    fn within_other(
        &self,
        (key, value): (&'static str, u64),
        (min, why): (u64, &str),
        max: u64,
    ) -> Result<(), ConfigError> {
        let fits = (min..=max).contains(&value);
        if fits {
            Ok(())
        } else {
            let wanted = format_args!("from {min} ({why}) to {max}");
            Err(self.refusal(key, value, wanted))
        }
    }

    pub(super) fn refusal(
        &self,
        key: &'static str,
        value: impl ToString,
        wanted: impl ToString,
    ) -> ConfigError {
        ConfigError::Value {
            path: self.path.to_path_buf(),
            key,
            value: value.to_string(),
            wanted: wanted.to_string(),
        }
    }
}
