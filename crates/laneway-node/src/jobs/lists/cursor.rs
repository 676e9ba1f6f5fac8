//! The id of an event. It says all that its reader has been told, so any node can go on from it.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use laneway_core::ids::{LaneId, ParseIdError};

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
        self.job.map_or(Ok(()), |job| write!(f, "-{job:x}"))
    }
}

impl FromStr for EventId {
    type Err = ParseIdError;

    fn from_str(text: &str) -> Result<Self, ParseIdError> {
        let parts = text.splitn(9, '-').map(|part| u64::from_str_radix(part, 16).ok());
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
            ref job @ ..,
        ] = parts[..]
        else {
            return Err(ParseIdError);
        };
        let short = |number: u64| u32::try_from(number).map_err(|_| ParseIdError);
        let job = job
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
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_survives_as_text_and_others_are_refused() {
        for text in ["64a-2-400000001-1f-3-7-abc-1", "64a-2-400000001-1f-3-7-abc-1-9e"] {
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
