//! The queue settings that are text in [`super::Settings::metadata`], because the stored settings cannot gain
//! a field.
//!
//! A new setting is one row of the table below, and the code that sets it checks the feature level. `apply`
//! reads these entries, so a row's key and the way that its text is parsed never change. Text that does not
//! parse counts as no value.

use std::marker::PhantomData;

use super::limits::Rate;
use super::{Queue, QueuePatch};

macro_rules! settings {
    (
        values { $($(#[$value_doc:meta])* $value:ident: $kind:ty = $value_key:literal;)* }
        flags { $($(#[$flag_doc:meta])* $flag:ident = $flag_key:literal;)* }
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

        #[cfg(test)]
        const KEYS: &[&str] = &[$($value_key,)* $($flag_key,)*];
    };
}

settings! {
    values {
        RATE: Rate = "laneway.rate";
        IN_FLIGHT_MAX: u32 = "laneway.maxInFlight";
        KEY_RATE: Rate = "laneway.keyRate";
        KEY_IN_FLIGHT_MAX: u32 = "laneway.keyMaxInFlight";
        BURST: u32 = "laneway.burst";
        KEY_BURST: u32 = "laneway.keyBurst";
        ON_EXHAUSTED: Park = "laneway.onExhausted";
        /// Seconds without a receive after which the queue is deleted.
        EXPIRES_AFTER: u32 = "laneway.expiresAfter";
        /// The broker created the queue for the undeliverable copies of the topic with this registry key.
        FAILED_COPIES_OF: u128 = "laneway.failedCopiesOf";
    }
    flags {
        /// The queue has had per-key limits. It stays on, so that lifting them does not break producers that
        /// send keys.
        Keys = "laneway.keys";
        DeadLetterOnExpiry = "laneway.deadLetterOnExpiry";
        /// Like `DeadLetterOnExpiry`, but a message whose own time to live ends is still dropped.
        DeadLetterOnRetention = "laneway.deadLetterOnRetention";
        /// A standard queue takes groups without a limit for each.
        FairGroups = "laneway.fairGroups";
        /// A tenant has the same slot in each such queue of the project. Only the queue's creation sets it.
        SharedTenantSlots = "laneway.sharedTenantSlots";
        /// The broker created the queue, for another queue's failed jobs.
        KeepsDeadJobs = "laneway.keepsDeadJobs";
        /// A user took such a queue over without naming a retention, so it has kept the broker's.
        InheritedRetention = "laneway.inheritedRetention";
        Encrypted = "laneway.encrypted";
        /// The queue has had a message with a priority. It stays on.
        Priorities = "laneway.priorities";
        /// The queue has had a job with a chosen id in its group's slot, and not in the id's. It stays on.
        GroupedChosenIds = "laneway.groupedChosenIds";
        /// The queue's rate has met a job with a cost, or a charge. It stays on, and needs feature level 10.
        Costs = "laneway.costs";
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
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn read<T: SettingValue>(setting: Setting<T>, text: &str) -> Option<T> {
        let mut patch = QueuePatch::default();
        patch.metadata.insert(setting.0.to_owned(), Some(text.to_owned()));
        patch.get(setting).unwrap()
    }

    #[test]
    fn keys_are_distinct_and_reserved() {
        let keys: BTreeSet<_> = KEYS.iter().collect();
        assert_eq!(keys.len(), KEYS.len());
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
}
