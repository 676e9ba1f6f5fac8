//! The times of a schedule's runs, in whole seconds since 1970.
//!
//! `croner` matches local times, and `jiff` places them in the zone. Croner's own rules for daylight saving
//! are not used, because they tie what happens in a gap to what happens in a repeated hour.

use std::iter::successors;

use croner::Cron;
use croner::parser::{CronParser, Year};
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::{AmbiguousOffset, TimeZone, TimeZoneDatabase};

use super::{Definition, Times, invalid};
use crate::api::RequestError;

const TEXT_BYTES_MAX: usize = 256;
const EVERY_SECONDS_MAX: u32 = 366 * 86_400;

/// Croner gives up in the year 5000. A search from here is short, and still covers the calendar's cycle of 28
/// years.
const YEAR_4950: u64 = (4950 - 1970) * 31_556_952;

#[derive(Debug)]
pub(super) enum Timing {
    Cron(Box<Cron>, TimeZone),
    Every { seconds: u64, since: u64 },
}

impl Timing {
    /// An interval counts from `since`.
    pub(super) fn new(definition: &Definition, since: u64) -> Result<Self, RequestError> {
        let zone = zone(&definition.time_zone)?;
        match definition.times {
            Times::Cron(ref text) => Ok(Self::Cron(Box::new(cron(text)?), zone)),
            Times::EverySeconds(seconds @ 1..=EVERY_SECONDS_MAX) => Ok(Self::Every {
                seconds: seconds.into(),
                since,
            }),
            Times::EverySeconds(seconds) => Err(invalid(format_args!(
                "every must be between 1 second and 366 days, not {seconds} seconds"
            ))),
        }
    }

    /// Fails if there are no runs.
    pub(super) fn check(&self) -> Result<(), RequestError> {
        let never = || invalid("cron never fires: none of its months has such a day");
        self.next(YEAR_4950).map(drop).ok_or_else(never)
    }

    /// The runs after `time`, in order.
    pub(super) fn after(&self, time: u64) -> impl Iterator<Item = u64> {
        successors(self.next(time), |run| self.next(*run))
    }

    /// The last `count` runs after `from` and up to `to`, in order. The cost hardly depends on how many
    /// earlier ones there are.
    pub(super) fn last(&self, count: usize, from: u64, to: u64) -> Vec<u64> {
        let runs = |from| self.after(from).take_while(|run| *run <= to);
        let has_more = |from| runs(from).nth(count).is_some();
        if !has_more(from) {
            return runs(from).collect();
        }
        let (mut too_early, mut fits) = (from, to);
        while fits - too_early > 1 {
            let middle = too_early.midpoint(fits);
            *(if has_more(middle) {
                &mut too_early
            } else {
                &mut fits
            }) = middle;
        }
        runs(fits).collect()
    }

    pub(super) fn next(&self, after: u64) -> Option<u64> {
        match self {
            Self::Every { seconds, since } => {
                Some(since + (after.saturating_sub(*since) / seconds + 1) * seconds)
            }
            Self::Cron(cron, zone) => {
                let after = Timestamp::from_second(after.try_into().ok()?).ok()?;
                let local = zone.to_datetime(after);
                let mut next = search(cron, zone, local, after)?;
                // In an hour that is about to be repeated, earlier local times lie ahead too.
                if let AmbiguousOffset::Fold { after: offset, .. } =
                    zone.to_ambiguous_timestamp(local).offset()
                    && repeats(cron)
                {
                    next = next.min(search(cron, zone, offset.to_datetime(after), after)?);
                }
                next.as_second().try_into().ok()
            }
        }
    }
}

/// The run of the first matching local time after `local` that has one later than `after`.
fn search(cron: &Cron, zone: &TimeZone, mut local: DateTime, after: Timestamp) -> Option<Timestamp> {
    loop {
        local = cron.find_next_occurrence(&local, false).ok()?;
        let instants = zone.to_ambiguous_timestamp(local);
        let earlier = instants.earlier().ok()?;
        let run = match instants.offset() {
            AmbiguousOffset::Gap { .. } => zone.following(earlier).next()?.timestamp(),
            AmbiguousOffset::Fold { .. } if earlier <= after && repeats(cron) => instants.later().ok()?,
            _ => earlier,
        };
        if run > after {
            return Some(run);
        }
    }
}

/// Whether a local time that occurs twice runs twice: the hour field is `*`.
fn repeats(cron: &Cron) -> bool {
    cron.pattern.hours.from_wildcard && cron.pattern.hours.step == 1
}

/// Checks an expression as a PUT does. `is_new` is false if the schedule already has it.
pub fn check_cron(text: &str, zone_name: &str, is_new: bool) -> Result<(), RequestError> {
    Timing::Cron(Box::new(cron(text)?), zone(zone_name)?).check()?;
    if is_new { check_steps(text) } else { Ok(()) }
}

/// A step starts over in each period of its field, so `*/90` minutes would run every hour.
pub(super) fn check_steps(text: &str) -> Result<(), RequestError> {
    let periods = [
        (7, "weekday"),
        (12, "month"),
        (31, "day"),
        (24, "hour"),
        (60, "minute"),
        (60, "second"),
    ];
    for (field, (period, unit)) in text.split_whitespace().rev().zip(periods) {
        let steps = field
            .split(',')
            .filter_map(|item| item.split_once('/')?.1.split('#').next());
        if let Some(step) = steps
            .filter_map(|step| step.parse::<u32>().ok())
            .find(|step| *step > period)
        {
            return Err(invalid(format_args!(
                "cron {text:?} has the step {step} in the {unit} field, which starts over after {period}; \
                 for a fixed interval use every instead, such as \"every\": \"90m\""
            )));
        }
    }
    Ok(())
}

/// Croner reads `SUN` at the end of a range as 7, which would make `0-SUN` the whole week.
fn with_sunday_ranges(text: &str) -> String {
    let text = text.trim().to_uppercase();
    let (others, weekdays) = text.rsplit_once(char::is_whitespace).unwrap_or(("", &text));
    let mut fixed = format!("{others} ");
    for item in weekdays.split_inclusive([',', '+']) {
        match item.split_once("-SUN") {
            Some((start, rest)) if start.parse() == Ok(0_u8) => fixed.extend([start, "-0", rest]),
            _ => fixed.push_str(item),
        }
    }
    fixed
}

fn cron(text: &str) -> Result<Cron, RequestError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(invalid(format_args!(
            "cron can have at most {TEXT_BYTES_MAX} bytes"
        )));
    }
    // A sloppy range is a step from a start, such as `5/10`.
    let parser = CronParser::builder().year(Year::Disallowed).sloppy_ranges(true);
    parser.build().parse(&with_sunday_ranges(text)).map_err(|error| {
        if matches!(text.split_whitespace().count(), 5 | 6) {
            return invalid(format_args!("cron {text:?} is invalid: {}", error.to_string().escape_debug()));
        }
        invalid(format_args!(
            "cron must have five fields, or six with seconds first, or be @hourly, @daily, @weekly, @monthly or @yearly, not {text:?}"
        ))
    })
}

/// Only the bundled database is used, so that all nodes agree and none needs the system's files.
fn zone(name: &str) -> Result<TimeZone, RequestError> {
    let zone = TimeZoneDatabase::bundled().get(name).ok();
    zone.filter(|zone| !zone.is_unknown()).ok_or_else(|| {
        let name = &name[..name.floor_char_boundary(TEXT_BYTES_MAX)];
        invalid(format_args!(
            "timeZone {name:?} is unknown; use an IANA name such as Europe/Berlin"
        ))
    })
}
