//! The pause or limit of one group of a standard queue.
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
    text.parse().ok().map(WallTime)
}

impl Settings {
    pub(crate) fn exception_count(&self) -> usize {
        entries(&self.metadata, PREFIX).count()
    }

    pub(crate) fn remove_ended_pauses(&mut self, now: WallTime) {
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

    /// `None` resumes the group.
    pub fn set_group_pause(&mut self, group: &str, until: Option<WallTime>) {
        let text = until.map(|until| until.0.to_string());
        self.metadata.insert(format!("{PAUSE_PREFIX}{group}"), text);
    }
}
