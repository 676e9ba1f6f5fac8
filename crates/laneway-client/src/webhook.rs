//! Verifying the signature of a webhook request.

use std::time::{Duration, UNIX_EPOCH};

use ring::hmac;

/// Whether `header`, the request's `Laneway-Signature`, signs `body` with `secret` and is within `tolerance`
/// of now.
///
/// Pass the body's bytes as they arrived. Five minutes is a usual tolerance.
#[must_use]
pub fn verify_webhook(secret: &str, header: &str, body: &[u8], tolerance: Duration) -> bool {
    let field = |name| {
        header
            .split(',')
            .find_map(|field| field.trim().strip_prefix(name))
    };
    let (Some(time), Some(signature)) = (field("t="), field("v1=").and_then(from_hex)) else {
        return false;
    };
    let now = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    time.parse()
        .is_ok_and(|time| now.abs_diff(time) <= tolerance.as_secs())
        && hmac::verify(&key, &[time.as_bytes(), b".", body].concat(), &signature).is_ok()
}

pub(crate) fn from_hex(text: &str) -> Option<Vec<u8>> {
    let byte = |at| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
    (0..text.len()).step_by(2).map(byte).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fresh_signature_of_the_body_passes() {
        // printf 1700000000.hello | openssl dgst -sha256 -hmac secret
        let header = "t=1700000000,v1=47b1df0ab12338b2685470b0d2b37033add7c3b2bc8172f313e77413f1bb78c8";
        assert!(verify_webhook("secret", header, b"hello", Duration::MAX));
        assert!(!verify_webhook(
            "secret",
            header,
            b"hello",
            Duration::from_secs(300)
        ));
        assert!(!verify_webhook("secret", header, b"hellO", Duration::MAX));
        assert!(!verify_webhook("other", header, b"hello", Duration::MAX));
        for bad in ["", "t=1700000000", "t=1700000000,v1=", "t=1700000000,v1=é1"] {
            assert!(!verify_webhook("secret", bad, b"hello", Duration::MAX), "{bad}");
        }
    }
}
