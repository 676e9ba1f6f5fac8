//! The queue settings that are text in [`super::Settings::metadata`], because the stored settings cannot gain
//! a field.
//!
//! A new setting is one row of the table below. `apply` reads these entries, so a row's key and the way that
//! its text is parsed never change. Text that does not parse counts as no value.

use std::marker::PhantomData;

use super::limits::Rate;
use super::{Queue, QueuePatch};

macro_rules! settings {
    (
        values { $($(#[$value_doc:meta])* $value:ident: $kind:ty = $value_key:literal, $value_level:expr;)* }
        flags { $($(#[$flag_doc:meta])* $flag:ident = $flag_key:literal, $flag_level:expr;)* }
    ) => {
        $(impl Setting<$kind> {
            $(#[$value_doc])*
            pub const $value: Self = Self($value_key, PhantomData);
        })*

        /// A setting that is on while its entry exists, whatever the text.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Flag {
            $($(#[$flag_doc])* $flag),*
        }

        impl Flag {
            pub(super) fn key(self) -> &'static str {
                match self {
                    $(Self::$flag => $flag_key),*
                }
            }
        }

        const LEVELS: &[(&str, (u16, &str))] = &[$(($value_key, $value_level),)* $(($flag_key, $flag_level),)*];
    };
}

// Each row ends with the feature level that setting it needs, and what the error below that level calls it.
settings! {
    values {
        RATE: Rate = "laneway.rate", (3, "limits");
        IN_FLIGHT_MAX: u32 = "laneway.maxInFlight", (3, "limits");
        KEY_RATE: Rate = "laneway.keyRate", (3, "limits");
        KEY_IN_FLIGHT_MAX: u32 = "laneway.keyMaxInFlight", (3, "limits");
        BURST: u32 = "laneway.burst", (4, "burst");
        KEY_BURST: u32 = "laneway.keyBurst", (4, "burst");
        ON_EXHAUSTED: Park = "laneway.onExhausted", (3, "parking");
        /// Seconds without a receive after which the queue is deleted.
        EXPIRES_AFTER: u32 = "laneway.expiresAfter", (5, "expiresAfter");
        /// The broker created the queue for the undeliverable copies of the topic with this registry key.
        FAILED_COPIES_OF: u128 = "laneway.failedCopiesOf", (10, "a queue for a topic's failed copies");
    }
    flags {
        /// The queue has had per-key limits. It stays on, so that lifting them does not break producers that
        /// send keys.
        Keys = "laneway.keys", (3, "limits");
        DeadLetterOnExpiry = "laneway.deadLetterOnExpiry", (3, "deadLetterOnExpiry");
        /// Like `DeadLetterOnExpiry`, but a message whose own time to live ends is still dropped.
        DeadLetterOnRetention = "laneway.deadLetterOnRetention", (7, "deadLetterOnRetention");
        /// A standard queue takes groups without a limit for each.
        FairGroups = "laneway.fairGroups", (7, "fairGroups");
        /// A tenant has the same slot in each such queue of the project. Only the queue's creation sets it.
        SharedTenantSlots = "laneway.sharedTenantSlots", (8, "shared slots of tenants");
        /// The broker created the queue, for another queue's failed jobs.
        KeepsDeadJobs = "laneway.keepsDeadJobs", (9, "a queue for failed jobs");
        /// A user took such a queue over without naming a retention, so it has kept the broker's.
        InheritedRetention = "laneway.inheritedRetention", (9, "a queue for failed jobs");
        Encrypted = "laneway.encrypted", (3, "encryptionEnabled");
        /// The queue has had a message with a priority. It stays on.
        Priorities = "laneway.priorities", (3, "priority");
        /// The queue has had a job with a chosen id in its group's slot, and not in the id's. It stays on.
        GroupedChosenIds = "laneway.groupedChosenIds", (10, "a jobId with a groupId");
    }
}

/// The key of a setting whose value is a `T`.
#[derive(Clone, Copy, Debug)]
pub struct Setting<T>(&'static str, PhantomData<T>);

/// A value and its stored text.
pub trait SettingValue: Sized {
    fn parse(text: &str) -> Option<Self>;
    fn text(self) -> String;
}

impl SettingValue for u32 {
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn text(self) -> String {
        self.to_string()
    }
}

impl SettingValue for u128 {
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }

    fn text(self) -> String {
        self.to_string()
    }
}

impl SettingValue for Rate {
    fn parse(text: &str) -> Option<Self> {
        let (count, per_seconds) = text.split_once('/')?;
        let (count, per_seconds) = (count.parse().ok()?, per_seconds.parse().ok()?);
        ((1..=Self::COUNT_MAX).contains(&count) && (1..=Self::PER_SECONDS_MAX).contains(&per_seconds))
            .then_some(Self::new(count, per_seconds))
    }

    fn text(self) -> String {
        format!("{}/{}", self.count, self.per_seconds)
    }
}

/// An exhausted message stays at the head of its FIFO group.
#[derive(Clone, Copy, Debug)]
pub struct Park;

impl SettingValue for Park {
    fn parse(text: &str) -> Option<Self> {
        (text == "park").then_some(Self)
    }

    fn text(self) -> String {
        "park".to_owned()
    }
}

impl Queue {
    pub fn get<T: SettingValue>(&self, setting: Setting<T>) -> Option<T> {
        T::parse(self.settings.metadata.get(setting.0)?)
    }

    pub fn has(&self, flag: Flag) -> bool {
        self.settings.metadata.contains_key(flag.key())
    }
}

impl QueuePatch {
    /// `None` removes the setting.
    pub fn set<T: SettingValue>(&mut self, setting: Setting<T>, value: Option<T>) {
        self.metadata.insert(setting.0.to_owned(), value.map(T::text));
    }

    pub fn set_flag(&mut self, flag: Flag, is_on: bool) {
        self.metadata
            .insert(flag.key().to_owned(), is_on.then(|| "true".to_owned()));
    }

    /// `None` if the patch leaves the setting as it is, and `Some(None)` if it removes it.
    pub fn get<T: SettingValue>(&self, setting: Setting<T>) -> Option<Option<T>> {
        Some(self.metadata.get(setting.0)?.as_deref().and_then(T::parse))
    }

    /// `None` if the patch leaves the flag as it is.
    pub fn flag(&self, flag: Flag) -> Option<bool> {
        self.metadata.get(flag.key()).map(Option::is_some)
    }

    /// The feature level and the name of each setting that the patch gives a value. Removing one needs no
    /// level.
    pub fn required_levels(&self) -> Vec<(u16, &'static str)> {
        let is_set = |key: &str| self.metadata.get(key).is_some_and(Option::is_some);
        let rows = LEVELS.iter().filter(|(key, _)| is_set(key));
        rows.map(|(_, level)| *level).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::messages::limits::Limit;

    fn read<T: SettingValue>(setting: Setting<T>, text: &str) -> Option<T> {
        let mut patch = QueuePatch::default();
        patch.metadata.insert(setting.0.to_owned(), Some(text.to_owned()));
        patch.get(setting).unwrap()
    }

    #[test]
    fn keys_are_distinct_and_reserved() {
        let keys: BTreeSet<_> = LEVELS.iter().map(|(key, _)| *key).collect();
        assert_eq!(keys.len(), LEVELS.len());
        assert!(keys.iter().all(|key| key.starts_with("laneway.")));
    }

    #[test]
    fn malformed_text_is_no_value() {
        for text in [
            "",
            "5",
            "5/",
            "0/1",
            "1/0",
            "1000001/1",
            "1/86401",
            "1/1/1",
            " 1/1",
        ] {
            assert_eq!(read(Setting::RATE, text), None, "{text}");
        }
        assert_eq!(read(Setting::RATE, "+5/060").unwrap().text(), "5/60");
        let counts = ["0", "-1", "4294967296", "x"].map(|text| read(Setting::IN_FLIGHT_MAX, text));
        assert_eq!(counts, [Some(0), None, None, None]);
        let parks = ["park", "Park", "true"].map(|text| read(Setting::ON_EXHAUSTED, text).is_some());
        assert_eq!(parks, [true, false, false]);
    }

    #[test]
    fn only_giving_a_value_needs_a_level() {
        let mut patch = QueuePatch::default();
        patch.set_limits(Limit::default(), None);
        patch.set_flag(Flag::Encrypted, false);
        patch.set_parks(false);
        assert_eq!(patch.required_levels(), []);
        patch.set(Setting::KEY_IN_FLIGHT_MAX, Some(1));
        patch.set_flag(Flag::Encrypted, true);
        assert_eq!(patch.required_levels(), [(3, "limits"), (3, "encryptionEnabled")]);
    }
}
