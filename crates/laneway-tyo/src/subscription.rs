//! A subscription: what it matches, and how its messages are retried.

use std::ops::RangeInclusive;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::error::{Error, Result};
use crate::fields::Fields;
use crate::ids::hash;

pub(crate) const ANONYMOUS: &str = "ANONYMOUS";
pub(crate) const ANY_PRODUCER: &str = "TYO-MQ-ALL";
const ANY_EVENT: &str = "TM-ALL";

/// With the longest retry delay, this fits into the 12 hours that a message can be in flight.
pub const ACK_TIMEOUT_RANGE: RangeInclusive<Duration> =
    Duration::from_millis(1)..=Duration::from_secs(6 * 3_600);
const DELAY_MAX: Duration = Duration::from_secs(5 * 3_600);
const ATTEMPTS_MAX: u32 = 1_000;

/// Stored as JSON in the registry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subscription {
    pub(crate) realm: String,
    pub(crate) producer: String,
    /// The event or topic pattern, in lower case.
    pub(crate) event: String,
    pub(crate) topic: bool,
    pub(crate) consumer: String,
    pub(crate) consumer_id: String,
    pub(crate) group: Option<String>,
    pub(crate) durable: bool,
    pub(crate) ack: Option<AckPolicy>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AckPolicy {
    pub(crate) timeout: Duration,
    pub(crate) attempts_max: u32,
    delay: Duration,
    exponential: bool,
}

impl Subscription {
    pub(crate) fn parse(
        mut fields: Fields,
        realm: &str,
        consumer: String,
        ack_timeout: Duration,
    ) -> Result<Self> {
        for (key, value) in fields.object("options")?.0 {
            if fields.raw(&[&key]).is_none() {
                fields.0.insert(key, value);
            }
        }
        let event = fields.required(&["event"])?;
        let policy = AckPolicy::parse(&fields, ack_timeout)?;
        let ack = fields.flag(&["ack", "require_ack", "requireAck", "manual_ack", "manualAck"]);
        Ok(Self {
            realm: realm.to_owned(),
            producer: fields
                .name(&["producer"])?
                .unwrap_or_else(|| ANONYMOUS.to_owned()),
            event: if fields.is(&["scope"], "all") {
                ANY_EVENT
            } else {
                &event
            }
            .to_lowercase(),
            topic: fields.is(&["mode"], "topic"),
            consumer_id: fields
                .name(&["consumer_id", "id"])?
                .unwrap_or_else(|| consumer.clone()),
            consumer,
            group: fields.name(&["group"])?,
            durable: ack || fields.flag(&["durable"]),
            ack: ack.then_some(policy),
        })
    }

    /// Identifies the subscription's queue.
    pub(crate) fn id(&self) -> u128 {
        hash(&[&self.realm, &self.producer, &self.event, &self.consumer_id])
    }

    pub(crate) fn key(&self) -> String {
        format!("{}-{}", self.producer.to_lowercase(), self.event)
    }

    fn takes_any_event(&self) -> bool {
        self.event.eq_ignore_ascii_case(ANY_EVENT)
    }

    /// The one event that can match, or "" if several can.
    pub(crate) fn index_key(&self) -> &str {
        if self.topic || self.takes_any_event() {
            ""
        } else {
            &self.event
        }
    }

    pub(crate) fn follows(&self, producer: &str) -> bool {
        self.producer == producer || self.producer == ANY_PRODUCER
    }

    /// `event` is in lower case.
    pub(crate) fn matches(&self, producer: &str, event: &str) -> bool {
        if self.topic {
            return topic_matches(&self.event, event);
        }
        self.follows(producer) && (self.event == event || self.takes_any_event())
    }

    /// The Python and JavaScript clients spell the all-events name differently.
    pub(crate) fn delivery_events(&self) -> Vec<String> {
        let mut events = vec![format!("CONSUME-{}", self.key())];
        if self.takes_any_event() {
            events.push(format!("CONSUME-{}-{ANY_EVENT}", self.producer.to_lowercase()));
        }
        events
    }
}

impl AckPolicy {
    fn parse(fields: &Fields, default_timeout: Duration) -> Result<Self> {
        let retry = fields.object("retry")?;
        let attempts = retry
            .raw(&["max_attempts", "maxAttempts"])
            .and_then(|value| value.get().trim_matches('"').parse::<f64>().ok())
            .unwrap_or(3.0);
        let attempts_max = attempts
            .to_string()
            .parse()
            .ok()
            .filter(|count| (1..=ATTEMPTS_MAX).contains(count));
        Ok(Self {
            timeout: duration(fields, &["ack_timeout", "ackTimeout"], ACK_TIMEOUT_RANGE)?
                .unwrap_or(default_timeout),
            attempts_max: attempts_max.ok_or_else(|| {
                Error::invalid(format!(
                    "max_attempts must be a whole number from 1 to {ATTEMPTS_MAX}"
                ))
            })?,
            delay: duration(&retry, &["delay"], Duration::ZERO..=DELAY_MAX)?
                .unwrap_or(Duration::from_secs(5)),
            exponential: retry.is(&["backoff"], "exponential"),
        })
    }

    pub(crate) fn delay_after(&self, attempt: u32) -> Duration {
        let doublings = if self.exponential {
            attempt.saturating_sub(1)
        } else {
            0
        };
        self.delay
            .saturating_mul(2_u32.saturating_pow(doublings))
            .min(DELAY_MAX)
    }
}

fn duration(fields: &Fields, keys: &[&str], range: RangeInclusive<Duration>) -> Result<Option<Duration>> {
    match fields.seconds(keys).map(Duration::try_from_secs_f64) {
        None => Ok(None),
        Some(Ok(value)) if range.contains(&value) => Ok(Some(value)),
        Some(_) => Err(Error::invalid(format!(
            "{} must be between {:?} and {:?}",
            keys[0],
            range.start(),
            range.end()
        ))),
    }
}

fn topic_matches(pattern: &str, event: &str) -> bool {
    let (mut patterns, mut levels) = (pattern.split('/'), event.split('/'));
    loop {
        match (patterns.next(), levels.next()) {
            (Some("#"), _) => return patterns.next().is_none(),
            (Some(wanted), Some(level)) if wanted == "+" || wanted == level => {}
            (wanted, level) => return wanted.is_none() && level.is_none(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeded::Seeded;

    #[test]
    fn topic_matching_agrees_with_a_model() {
        let mut random = Seeded(0);
        for _ in 0..10_000 {
            let [pattern, event] = [(); 2].map(|()| random.pick(&["a", "é+", "", "+", "#"], 4));
            let (prefix, fits) = match pattern.strip_suffix(&["#"]) {
                Some(prefix) => (prefix, event.len() >= prefix.len()),
                None => (&pattern[..], event.len() == pattern.len()),
            };
            let expected =
                fits && !prefix.contains(&"#") && prefix.iter().zip(&event).all(|(a, b)| *a == "+" || a == b);
            assert_eq!(
                topic_matches(&pattern.join("/"), &event.join("/")),
                expected,
                "{pattern:?} {event:?}"
            );
        }
    }

    #[test]
    fn wildcards_match_whole_levels() {
        for (pattern, event, expected) in [
            ("a/#", "a", true),
            ("a/+/c", "a/b/c", true),
            ("a/+", "a", false),
            ("a/+", "a/b/c", false),
            ("#/b", "a/b", false),
        ] {
            assert_eq!(topic_matches(pattern, event), expected, "{pattern} {event}");
        }
    }

    #[test]
    fn exponential_delay_doubles_up_to_the_limit() {
        let fields = Fields::parse(r#"{"retry":{"delay":"200MS","backoff":"exponential"}}"#).unwrap();
        let policy = AckPolicy::parse(&fields, Duration::ZERO).unwrap();
        assert_eq!(
            [1, 3, 999].map(|attempt| policy.delay_after(attempt).as_millis()),
            [200, 800, 18_000_000]
        );
    }
}
