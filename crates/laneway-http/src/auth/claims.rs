//! Reads the subject, the roles and the expiry of a verified token.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use tokio::time::Instant;

use super::invalid;
use crate::error::ApiError;

/// The claims that hold roles unless others are configured.
pub const ROLE_CLAIMS_DEFAULT: [&str; 2] = ["role", "roles"];

/// Longest `sub`. It is stored with every message that the token pushes.
const SUBJECT_BYTES_MAX: usize = 1024;

#[derive(Debug)]
pub(crate) struct Claims {
    pub(crate) subject: Option<Arc<str>>,
    pub(crate) roles: Vec<String>,
    /// When a request that waits must end. `None` is beyond the clock's range.
    pub(crate) expires: Option<Instant>,
}

impl Claims {
    pub(super) fn read(
        claims: &Value,
        role_claims: &[String],
        clock_skew: Duration,
    ) -> Result<Self, ApiError> {
        let subject = match &claims["sub"] {
            Value::Null => None,
            Value::String(subject) if subject.len() <= SUBJECT_BYTES_MAX => Some(subject.as_str().into()),
            _ => {
                return Err(invalid(&format!(
                    "sub must be a string of at most {SUBJECT_BYTES_MAX} bytes"
                )));
            }
        };
        let mut roles = Vec::new();
        for name in role_claims {
            match find(claims, name) {
                // Only scopes are space-separated. The role "billing admin" must not grant "admin".
                Some(Value::String(scopes)) if matches!(name.as_str(), "scope" | "scp") => {
                    roles.extend(scopes.split_whitespace().map(str::to_owned));
                }
                Some(Value::String(role)) => roles.push(role.clone()),
                Some(Value::Array(list)) => {
                    roles.extend(list.iter().filter_map(Value::as_str).map(str::to_owned))
                }
                _ => {}
            }
        }
        let expires = time_left(claims, clock_skew).and_then(|left| Instant::now().checked_add(left));
        Ok(Self {
            subject,
            roles,
            expires,
        })
    }
}

/// The time until `exp`. A token that is already past it has the time for which it is still accepted, or its
/// long polls would return at once and repeat without a pause.
fn time_left(claims: &Value, clock_skew: Duration) -> Option<Duration> {
    let exp = Duration::try_from_secs_f64(claims["exp"].as_f64()?).ok()?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    // The verifier compares whole seconds.
    let refused = exp
        .saturating_add(clock_skew)
        .saturating_add(Duration::from_secs(1));
    Some(
        exp.checked_sub(now)
            .unwrap_or_else(|| refused.saturating_sub(now)),
    )
}

/// Follows a dotted path. Claim names may contain dots themselves, as in `https://example.com/roles`.
fn find<'a>(claims: &'a Value, path: &str) -> Option<&'a Value> {
    claims.get(path).or_else(|| {
        path.match_indices('.')
            .find_map(|(dot, _)| find(claims.get(&path[..dot])?, &path[dot + 1..]))
    })
}
