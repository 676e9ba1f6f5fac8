//! The pause or limit of one group of a standard queue, and the pause that a retry gives a whole queue.
//!
//! Each exception is an entry of the queue's metadata, so a patch changes one and keeps the others. `apply`
//! reads these entries, so their keys and the way that their text is parsed never change.

use std::collections::BTreeMap;
use std::ops::Bound;

use super::limits::{Limit, Rate};
use super::metadata::{Flag, SettingValue};
use super::{Queue, QueuePatch, Settings};
use crate::time::WallTime;

/// The pauses and limits of one queue's groups, together.
pub const EXCEPTIONS_MAX: usize = 1_000;

/// The end of a pause that lasts until it is resumed.
pub const UNTIL_RESUMED: WallTime = WallTime(u64::MAX);

const PREFIX: &str = "laneway.group.";
const LIMIT_PREFIX: &str = "laneway.group.limit.";
const PAUSE_PREFIX: &str = "laneway.group.pause.";

/// Holds the end of a queue's pause, if a retry asked for it. Needs feature level 10.
pub(super) const QUEUE_PAUSE: &str = "laneway.retryPause";

/// Follows the end of a pause that a retry asked for. Needs feature level 10.
const BY_RETRY: &str = ",retry";

/// Whether a key of the metadata holds an exception.
pub(crate) fn is_exception(key: &str) -> bool {
    key.starts_with(PREFIX)
}

/// `<in flight>,<rate>,<burst>`, where an empty part is no value.
impl SettingValue for Limit {
    fn parse(text: &str) -> Option<Self> {
        let (in_flight_max, rest) = text.split_once(',')?;
        let (rate, burst) = rest.split_once(',')?;
        Some(Self {
            rate: Rate::parse(rate).map(|rate| rate.with_burst(burst.parse().ok())),
            in_flight_max: in_flight_max.parse().ok(),
        })
    }

    fn text(self) -> String {
        let parts = [
            self.in_flight_max.map(u32::text),
            self.rate.map(Rate::text),
            self.rate.and_then(|rate| rate.burst).map(u32::text),
        ];
        parts.map(Option::unwrap_or_default).join(",")
    }
}

/// The entries whose keys have this prefix, without it.
fn entries<'a>(
    metadata: &'a BTreeMap<String, String>,
    prefix: &'static str,
) -> impl Iterator<Item = (&'a str, &'a str)> {
    let from = metadata.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    from.map_while(move |(key, text)| Some((key.strip_prefix(prefix)?, text.as_str())))
}

fn pause_end(text: &str) -> Option<WallTime> {
    text.trim_end_matches(BY_RETRY).parse().ok().map(WallTime)
}

impl Settings {
    pub(crate) fn exception_count(&self) -> usize {
        entries(&self.metadata, PREFIX).count()
    }

    /// When the queue's pause ends, if a retry asked for it.
    pub fn retry_pause(&self) -> Option<WallTime> {
        pause_end(self.metadata.get(QUEUE_PAUSE)?)
    }

    /// Applies the entries and the pause of a patch. A retry's pause never shortens another, and a patch
    /// that pauses or resumes the queue ends it.
    pub(crate) fn patch_metadata(&mut self, patch: &QueuePatch) {
        let is_paused_for_good = self.paused && self.retry_pause().is_none();
        for (key, value) in &patch.metadata {
            let is_pause = key == QUEUE_PAUSE || key.starts_with(PAUSE_PREFIX);
            let old_end = self.metadata.get(key).and_then(|old| pause_end(old));
            match value {
                Some(text) if is_pause && text.ends_with(BY_RETRY) && pause_end(text) <= old_end => {}
                Some(text) => drop(self.metadata.insert(key.clone(), text.clone())),
                None => drop(self.metadata.remove(key)),
            }
        }
        if is_paused_for_good || patch.paused.is_some() {
            self.metadata.remove(QUEUE_PAUSE);
        }
        self.paused |= self.retry_pause().is_some();
    }

    pub(crate) fn remove_ended_pauses(&mut self, now: WallTime) {
        if self.retry_pause().is_some_and(|end| end <= now) {
            self.metadata.remove(QUEUE_PAUSE);
            self.paused = false;
        }
        self.metadata
            .retain(|key, text| !key.starts_with(PAUSE_PREFIX) || pause_end(text) > Some(now));
    }
}

impl Queue {
    /// The groups whose own limit replaces [`Self::key_limit`], by name.
    pub fn group_limits(&self) -> impl Iterator<Item = (&str, Limit)> {
        let all = entries(&self.settings.metadata, LIMIT_PREFIX);
        all.filter_map(|(group, text)| Some((group, Limit::parse(text)?)))
    }

    pub fn group_limit(&self, group: &str) -> Option<Limit> {
        Limit::parse(self.settings.metadata.get(&format!("{LIMIT_PREFIX}{group}"))?)
    }

    /// The paused groups by name, each with the end of its pause. A pause holds until its entry is removed.
    pub fn group_pauses(&self) -> impl Iterator<Item = (&str, WallTime)> {
        let all = entries(&self.settings.metadata, PAUSE_PREFIX);
        all.filter_map(|(group, text)| Some((group, pause_end(text)?)))
    }

    pub fn group_pause(&self, group: &str) -> Option<WallTime> {
        pause_end(self.settings.metadata.get(&format!("{PAUSE_PREFIX}{group}"))?)
    }

    pub fn is_group_paused_by_retry(&self, group: &str) -> bool {
        let entry = self.settings.metadata.get(&format!("{PAUSE_PREFIX}{group}"));
        entry.is_some_and(|text| text.ends_with(BY_RETRY))
    }

    /// The first end among the pauses of the queue and its groups.
    pub fn next_pause_end(&self) -> Option<WallTime> {
        let groups = self.group_pauses().map(|(_, until)| until);
        groups.chain(self.settings.retry_pause()).min()
    }

    /// Whether a limit or a pause can hold back one group.
    pub fn limits_groups(&self) -> bool {
        self.key_limit().is_set() || entries(&self.settings.metadata, PREFIX).next().is_some()
    }
}

impl QueuePatch {
    /// A limit that is not set removes the exception. Like `perKey`, one that is makes the queue take groups.
    pub fn set_group_limit(&mut self, group: &str, limit: Limit) {
        let text = limit.is_set().then(|| limit.text());
        self.metadata.insert(format!("{LIMIT_PREFIX}{group}"), text);
        if limit.is_set() {
            self.set_flag(Flag::Keys, true);
        }
    }

    /// Pauses a group, or else the queue, at least until then.
    pub fn set_retry_pause(&mut self, group: Option<&str>, until: WallTime) {
        let key = group.map_or_else(
            || QUEUE_PAUSE.to_owned(),
            |group| format!("{PAUSE_PREFIX}{group}"),
        );
        self.metadata.insert(key, Some(format!("{}{BY_RETRY}", until.0)));
    }

    /// `None` resumes the group.
    pub fn set_group_pause(&mut self, group: &str, until: Option<WallTime>) {
        let text = until.map(|until| until.0.to_string());
        self.metadata.insert(format!("{PAUSE_PREFIX}{group}"), text);
    }
}
