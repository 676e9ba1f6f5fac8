//! The id of an event. It says all that its reader has been told, so any node can go on from it.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use laneway_core::ids::{LaneId, ParseIdError};
use xxhash_rust::xxh3::xxh3_64;

use super::Run;
use crate::messages::WallTime;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventId {
    /// The latest run whose start was told.
    pub(super) run: Run,
    /// The lists that `place` is in.
    pub(super) base: Option<LaneId>,
    /// The next entry of the output.
    pub(super) place: u32,
    /// If that is a repeat, how many of its places were told.
    pub(super) repeated: u32,
    /// The lines of the log that were told or dropped.
    pub(super) lines: u64,
    /// A hash of the progress that was told last, or 0.
    pub(super) progress: u32,
    pub(super) has_ended: bool,
    /// A hash of the job. Ids from below feature level 10 have none, because older nodes would refuse it.
    pub(super) job: Option<NonZeroU32>,
    /// Only an id with `job` has it, from its first start on.
    pub(super) shown: Option<Shown>,
}

/// The output since the last start that was told. A run after a wait emits all of it again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Shown {
    /// The place at which the output of the latest run begins.
    pub(super) first: u32,
    pub(super) all: Tally,
    /// What that run has yet to emit again.
    pub(super) missing: Tally,
    /// Whether the wait that ended that run was told.
    pub(super) has_waited: bool,
}

/// Identifies some values in any order, because calls that ran at once are repeated one after another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) count: u32,
    sum: u32,
}

impl Shown {
    /// Counts the run's next value, and returns whether the reader lacks it.
    pub(super) fn is_new(&mut self, value: &[u8]) -> bool {
        let hash = (xxh3_64(value) >> 32) as u32;
        if self.missing.count > 0 {
            self.missing.count -= 1;
            self.missing.sum = self.missing.sum.wrapping_sub(hash);
            return false;
        }
        self.all.count = self.all.count.saturating_add(1);
        self.all.sum = self.all.sum.wrapping_add(hash);
        true
    }

    /// Whether the run has emitted as many values as the reader has, but others.
    pub(super) fn has_diverged(self) -> bool {
        self.missing.count == 0 && self.missing.sum != 0
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            run: Run { started, attempt },
            place,
            repeated,
            lines,
            progress,
            ..
        } = self;
        let (started, base, ended) = (
            started.0,
            self.base.map_or(0, |it| it.0),
            u8::from(self.has_ended),
        );
        write!(
            f,
            "{started:x}-{attempt:x}-{base:x}-{place:x}-{repeated:x}-{lines:x}-{progress:x}-{ended}"
        )?;
        self.job.map_or(Ok(()), |job| write!(f, "-{job:x}"))?;
        let mut numbers = self.shown.iter().flat_map(|it| {
            [
                it.first,
                it.all.count,
                it.all.sum,
                it.missing.count,
                it.missing.sum,
                it.has_waited.into(),
            ]
        });
        numbers.try_for_each(|number| write!(f, "-{number:x}"))
    }
}

impl FromStr for EventId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let parts = text
            .splitn(15, '-')
            .map(|part| u64::from_str_radix(part, 16).ok());
        let parts: Vec<_> = parts.collect::<Option<_>>().ok_or(ParseIdError)?;
        let [
            started,
            attempt,
            base,
            place,
            repeated,
            lines,
            progress,
            ended @ (0 | 1),
            ref later @ ..,
        ] = parts[..]
        else {
            return Err(ParseIdError);
        };
        let short = |number: u64| u32::try_from(number).map_err(|_| ParseIdError);
        let tally = |count, sum| {
            Ok(Tally {
                count: short(count)?,
                sum: short(sum)?,
            })
        };
        let shown = match *later {
            [] | [_] => None,
            [_, first, count, sum, missing, missing_sum, waited @ (0 | 1)] => Some(Shown {
                first: short(first)?,
                all: tally(count, sum)?,
                missing: tally(missing, missing_sum)?,
                has_waited: waited == 1,
            }),
            _ => return Err(ParseIdError),
        };
        let job = later
            .first()
            .map(|job| NonZeroU32::new(short(*job)?).ok_or(ParseIdError));
        Ok(Self {
            run: Run {
                started: WallTime(started),
                attempt: short(attempt)?,
            },
            base: (base > 0).then_some(LaneId(base)),
            place: short(place)?,
            repeated: short(repeated)?,
            lines,
            progress: short(progress)?,
            has_ended: ended == 1,
            job: job.transpose()?,
            shown,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_survives_as_text_and_others_are_refused() {
        for text in [
            "64a-2-400000001-1f-3-7-abc-1",
            "64a-2-400000001-1f-3-7-abc-1-9e",
            "64a-2-400000001-1f-3-7-abc-0-9e-1c-5-fe-2-dc-1",
        ] {
            assert_eq!(text.parse::<EventId>().unwrap().to_string(), text);
        }
        for wrong in [
            "",
            "7",
            "0-0-0-0-0-0-0-2",
            "0-0-0-0-0-0-0-0-0",
            "0-0-0-0-0-0-0-0-1-1",
            "0-0-0-100000000-0-0-0-0",
        ] {
            assert_eq!(wrong.parse::<EventId>(), Err(ParseIdError), "{wrong}");
        }
    }
}
