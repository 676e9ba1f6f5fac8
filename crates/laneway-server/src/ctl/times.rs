//! The flags that take a time or an age. They use the broker's parser, and give it a form with one reading.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use laneway_node::messages::WallTime;
pub(super) use laneway_node::times::Purpose;
use laneway_node::times::{self, TimeOrAge};

/// The end of the year 9999, after which RFC 3339 has no times.
const TIME_MAX: WallTime = WallTime(253_402_300_799_999_999);

/// A time for an action, which takes no age.
pub(super) fn time(text: &str) -> Result<String, String> {
    times::time(text, Purpose::Action).map(format).map_err(sentence)
}

/// For an action: a time, or an age that becomes a time by this machine's clock.
pub(super) fn time_or_age(text: &str) -> Result<String, String> {
    resolved(text, Purpose::Action)
}

/// [`time_or_age`] for a listing.
pub(super) fn guessed_time_or_age(text: &str) -> Result<String, String> {
    resolved(text, Purpose::Listing)
}

/// For a filter of jobs: a time, or an age that the broker counts back from its own clock.
pub(super) fn job_filter(purpose: Purpose) -> impl Fn(&str) -> Result<String, String> + Clone {
    move |text| match times::time_or_age(text, purpose).map_err(sentence)? {
        TimeOrAge::Time(time) => Ok(format(time)),
        TimeOrAge::Age(age) => Ok(format!("{}ms", age.as_millis())),
    }
}

fn resolved(text: &str, purpose: Purpose) -> Result<String, String> {
    let given = times::time_or_age(text, purpose).map_err(sentence)?;
    Ok(format(given.resolve(now())))
}

/// For a prompt: the bounds as they were understood, with a leading space unless there are none.
pub(super) fn describe_range(since: Option<&str>, until: Option<&str>) -> String {
    let bounds = [("since", since), ("until", until)].into_iter();
    bounds
        .filter_map(|(word, text)| Some(format!(" {word} {}", describe(text?)?)))
        .collect()
}

fn describe(text: &str) -> Option<String> {
    let given = times::time_or_age(text, Purpose::Action).ok()?;
    let time = humantime::format_rfc3339_seconds(system_time(given.resolve(now())));
    Some(match given {
        TimeOrAge::Time(_) => time.to_string(),
        TimeOrAge::Age(age) => format!("{time} ({} ago)", humantime::format_duration(age)),
    })
}

fn sentence(why: String) -> String {
    format!("it {why}")
}

fn format(time: WallTime) -> String {
    humantime::format_rfc3339_micros(system_time(time)).to_string()
}

fn system_time(time: WallTime) -> SystemTime {
    UNIX_EPOCH + Duration::from_micros(time.min(TIME_MAX).0)
}

fn now() -> WallTime {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    WallTime(u64::try_from(since_epoch.as_micros()).unwrap_or(u64::MAX))
}
