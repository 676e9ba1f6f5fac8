//! The limits on a message queue's deliveries, as flags and as text.

use clap::Args;
use laneway_client::wire::Given;
use laneway_client::wire::queues::{KeyLimits, QueueLimits, Rate};

use crate::ctl::terminal::note;
use crate::flags;

/// A limit, or `None` for `off`. The alias keeps clap from reading the inner `Option` as an optional value.
pub(crate) type Limit<T> = Option<T>;

#[derive(Debug, Default, PartialEq, Eq, Args)]
#[command(next_help_heading = "Limits of a message queue, for the whole cluster (`off` removes one)")]
pub(super) struct Limits {
    /// Attempts in a time, such as 100/s or 5/10m. After a lull, COUNT more can come at once; 100/s,burst=5
    /// makes that 5, and burst=0 allows no more than COUNT in any DURATION.
    #[arg(long, value_name = "COUNT/DURATION", value_parser = rate_or_off)]
    rate: Option<Limit<Rate>>,
    /// Most messages in flight.
    #[arg(long, value_name = "COUNT", value_parser = count_or_off)]
    max_in_flight: Option<Limit<u32>>,
    /// Like --rate, for each --group of the messages.
    #[arg(long, value_name = "COUNT/DURATION", value_parser = rate_or_off)]
    key_rate: Option<Limit<Rate>>,
    /// Like --max-in-flight, for each --group of the messages.
    #[arg(long, value_name = "COUNT", value_parser = count_or_off)]
    key_max_in_flight: Option<Limit<u32>>,
    /// Remove all limits.
    #[arg(long, conflicts_with_all = ["rate", "max_in_flight", "key_rate", "key_max_in_flight"])]
    no_limits: bool,
}

impl Limits {
    pub(super) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The API replaces all limits at once, so those that no flag names come from `current`.
    pub(super) fn over(&self, current: Option<QueueLimits>) -> Given<QueueLimits> {
        if self.is_empty() {
            return Given::Absent;
        }
        let mut limits = current.filter(|_| !self.no_limits).unwrap_or_default();
        let mut per_key = limits.per_key.unwrap_or_default();
        limits.rate = self.rate.unwrap_or(limits.rate);
        limits.max_in_flight = self.max_in_flight.unwrap_or(limits.max_in_flight);
        per_key.rate = self.key_rate.unwrap_or(per_key.rate);
        per_key.max_in_flight = self.key_max_in_flight.unwrap_or(per_key.max_in_flight);
        limits.per_key = (per_key != KeyLimits::default()).then_some(per_key);
        Given::Value(limits)
    }
}

/// A new rate replaces the whole of the old one, so a burst that it does not repeat is gone.
pub(crate) fn note_dropped_burst(old: Option<Rate>, new: Option<Rate>) {
    note_dropped_burst_of("the rate", old, new);
}

fn note_dropped_burst_of(subject: &str, old: Option<Rate>, new: Option<Rate>) {
    if let Some(burst) = old.and_then(|old| old.burst)
        && let Some(new) = new.filter(|new| new.burst.is_none() && new.count > burst)
    {
        let kept = rate_text(new.with_burst(Some(burst)));
        note(&format!(
            "{subject} had burst={burst}, and now lets {} start at once; {kept} keeps the old burst",
            new.count
        ));
    }
}

pub(super) fn note_dropped_bursts(old: QueueLimits, new: QueueLimits) {
    let key_rate = |limits: QueueLimits| limits.per_key?.rate;
    note_dropped_burst(old.rate, new.rate);
    note_dropped_burst_of("--key-rate", key_rate(old), key_rate(new));
}

pub(crate) fn rate_or_off(text: &str) -> Result<Limit<Rate>, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    let expected = "expected a rate such as 100/s, 5/10m or 100/s,burst=5, or off";
    let (text, burst) = match text.split_once(',') {
        Some((rate, option)) => {
            let burst = option.trim().strip_prefix("burst=").ok_or(expected)?;
            (rate, Some(burst.parse().or(Err(expected))?))
        }
        None => (text, None),
    };
    let (count, per) = text.split_once('/').ok_or(expected)?;
    let one = if per.trim().starts_with(char::is_alphabetic) {
        "1"
    } else {
        ""
    };
    let per = flags::seconds(&format!("{one}{}", per.trim()))?;
    let count = count.trim().parse().or(Err(expected))?;
    Ok(Some(Rate::new(count, per).with_burst(burst)))
}

pub(super) fn count_or_off(text: &str) -> Result<Limit<u32>, &'static str> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    text.trim().parse().map(Some).or(Err("expected a number, or off"))
}

pub(crate) fn rate_text(rate: Rate) -> String {
    let burst = rate
        .burst
        .map(|burst| format!(",burst={burst}"))
        .unwrap_or_default();
    format!("{}/{}{burst}", rate.count, crate::ctl::duration(rate.per))
}

/// A label and a value for each limit that is set.
pub(super) fn rows(limits: QueueLimits) -> impl Iterator<Item = (&'static str, String)> {
    let per_key = limits.per_key.unwrap_or_default();
    let rows = [
        ("rate", limits.rate.map(rate_text)),
        ("max in flight", limits.max_in_flight.map(|max| max.to_string())),
        ("rate per key", per_key.rate.map(rate_text)),
        (
            "max in flight per key",
            per_key.max_in_flight.map(|max| max.to_string()),
        ),
    ];
    rows.into_iter()
        .filter_map(|(label, value)| Some((label, value?)))
}
