//! How often schedules run, for the quota on that.

use laneway_core::registry::Entry;

use super::definition::Stored;
use super::timing::Timing;
use super::{Definition, Times};

/// Croner's mark for a value that a field matches. It does not export the constant.
const MATCHED: u8 = 1;

/// The runs in a schedule's busiest minute. The peak counts, because cron schedules tend to fall due
/// together.
pub(super) fn runs_per_minute(definition: &Definition) -> u64 {
    if definition.paused {
        return 0;
    }
    if let Times::EverySeconds(seconds) = definition.times {
        return 60_u64.div_ceil(seconds.max(1).into());
    }
    let Ok(Timing::Cron(cron, ..)) = Timing::new(definition, 0) else {
        return 0;
    };
    let is_matched = |second: &u16| matches!(cron.pattern.seconds.is_bit_set(*second, MATCHED), Ok(true));
    (0..60).filter(is_matched).count() as u64
}

/// The same for a stored schedule.
pub(crate) fn of_entry(entry: &Entry) -> u64 {
    Stored::of(entry).map_or(0, |stored| runs_per_minute(&stored.definition))
}
