//! When a failed message is tried again.

use std::time::{Duration, SystemTime};

use laneway_node::messages::{Backoff, RetryPolicy};
use ring::rand::SystemRandom;

const RETRY_AFTER_SECONDS_MAX: u32 = 900;

/// For a queue without `retry`. Jitter adds up to half, so the longest delay is 15 minutes.
const DEFAULT_POLICY: RetryPolicy = RetryPolicy {
    delay_seconds: 1,
    backoff: Backoff::Exponential,
    delay_seconds_max: 600,
};

/// The delay after a failed receive. It is at least a second, or rejected messages would be retried in a busy
/// loop.
pub(crate) fn delay_seconds(
    policy: Option<RetryPolicy>,
    receive_count: u32,
    retry_after: Option<u32>,
) -> u32 {
    let backoff = match policy {
        Some(policy) => policy.delay_after(receive_count),
        None => {
            let base = DEFAULT_POLICY.delay_after(receive_count);
            let random = ring::rand::generate(&SystemRandom::new()).map_or([0; 4], |bytes| bytes.expose());
            base + u32::from_le_bytes(random) % (base.div_ceil(2) + 1)
        }
    };
    backoff.max(retry_after.unwrap_or(0)).max(1)
}

/// Reads a `Retry-After` value, which is seconds or an HTTP date, and caps it.
pub(crate) fn retry_after_seconds(value: &str, now: SystemTime) -> Option<u32> {
    let value = value.trim();
    let seconds = match value.parse::<f64>() {
        Ok(seconds) if seconds >= 0.0 => seconds,
        _ => httpdate::parse_http_date(value)
            .ok()?
            .duration_since(now)
            .ok()?
            .as_secs_f64(),
    };
    let capped = Duration::from_secs_f64(seconds.ceil().min(RETRY_AFTER_SECONDS_MAX.into()));
    u32::try_from(capped.as_secs()).ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn default_backoff_is_exponential_with_jitter() {
        for (count, range) in [(1, 1..=2), (2, 2..=3), (5, 16..=24), (1_000, 600..=900)] {
            let delays: BTreeSet<_> = (0..200).map(|_| delay_seconds(None, count, None)).collect();
            assert!(
                delays.len() > 1 && delays.iter().all(|delay| range.contains(delay)),
                "{delays:?}"
            );
        }
    }

    #[test]
    fn the_longer_of_policy_and_retry_after_applies() {
        let fixed = |delay_seconds| {
            Some(RetryPolicy {
                delay_seconds,
                ..RetryPolicy::default()
            })
        };
        assert_eq!(delay_seconds(fixed(7), 4, None), 7);
        assert_eq!(delay_seconds(fixed(7), 4, Some(3)), 7);
        assert_eq!(delay_seconds(fixed(7), 4, Some(30)), 30);
        assert_eq!(delay_seconds(fixed(0), 4, None), 1);
    }

    #[test]
    fn retry_after_is_seconds_or_a_date_and_is_capped() {
        let now = humantime::parse_rfc3339("1994-11-06T08:49:00Z").unwrap();
        for (value, seconds) in [
            (" 3 ", Some(3)),
            ("1.5", Some(2)),
            ("99999999999999999999999", Some(900)),
            ("Sun, 06 Nov 1994 08:49:37 GMT", Some(37)),
            ("Sunday, 06-Nov-94 08:49:37 GMT", Some(37)),
            ("Sun Nov  6 08:49:37 1994", Some(37)),
            ("Sun, 06 Nov 1994 08:00:00 GMT", None),
            ("-1", None),
            ("NaN", None),
            ("", None),
        ] {
            assert_eq!(retry_after_seconds(value, now), seconds, "{value}");
        }
    }
}
