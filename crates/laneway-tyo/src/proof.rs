//! Signatures of management commands.

use ring::hmac;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::auth::secrets_equal;
use crate::ids::{now_ms, random_id};

pub(crate) const COMMAND_ACTION: &str = "AUTH_MANAGEMENT_COMMAND";
const CLOCK_SKEW_MS_MAX: u64 = 300_000;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Proof {
    timestamp: u64,
    pub(crate) nonce: String,
    signature: String,
}

impl Proof {
    pub(crate) fn is_valid(&self, action: &str, secret: &str, body: &Value) -> bool {
        !secret.is_empty()
            && now_ms().abs_diff(self.timestamp) <= CLOCK_SKEW_MS_MAX
            && secrets_equal(
                &signature(action, secret, self.timestamp, &self.nonce, body),
                &self.signature,
            )
    }
}

/// Wraps a management command with a fresh proof.
pub fn sign_command(admin_token: &str, body: &Value) -> Value {
    let (timestamp, nonce) = (now_ms(), random_id());
    let signature = signature(COMMAND_ACTION, admin_token, timestamp, &nonce, body);
    json!({"body": body, "proof": {"timestamp": timestamp, "nonce": nonce, "signature": signature}})
}

fn signature(action: &str, secret: &str, timestamp: u64, nonce: &str, body: &Value) -> String {
    let text = format!("{action}\n{timestamp}\n{nonce}\n{}", canonical(body));
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    hex::encode(hmac::sign(&key, text.as_bytes()))
}

/// Compact JSON with keys in JavaScript's sort order.
fn canonical(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", items.iter().map(canonical).collect::<Vec<_>>().join(",")),
        Value::Object(members) => {
            let mut members: Vec<_> = members.iter().collect();
            members.sort_by(|a, b| a.0.encode_utf16().cmp(b.0.encode_utf16()));
            let members: Vec<_> = members
                .iter()
                .map(|(key, value)| format!("{}:{}", json!(key), canonical(value)))
                .collect();
            format!("{{{}}}", members.join(","))
        }
        // In this range JavaScript prints no exponent and no trailing ".0".
        Value::Number(number) if number.is_f64() => match number.as_f64() {
            Some(0.0) => "0".to_owned(),
            Some(float) if (1e-6..1e21).contains(&float.abs()) => float.to_string(),
            _ => number.to_string(),
        },
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::seeded::Seeded;

    #[test]
    fn canonical_form_follows_javascript() {
        let body = json!({"\u{ff61}": [0.0, 60.0, 0.000_001], "😀": null});
        assert_eq!(canonical(&body), "{\"😀\":null,\"\u{ff61}\":[0,60,0.000001]}");
    }

    #[test]
    fn any_change_invalidates_a_proof() {
        let verifies = |request: &Value| {
            Proof::deserialize(&request["proof"])
                .is_ok_and(|proof| proof.is_valid(COMMAND_ACTION, "key", &request["body"]))
        };
        for seed in 0..100 {
            let mut random = Seeded(seed);
            let [a, b, c] = [(); 3].map(|()| random.pick(&["a", "\"", "\\", "\n", ",", "😀"], 6).concat());
            let body = json!({a: [1, {b: c}], "z": true});
            assert_eq!(serde_json::from_str::<Value>(&canonical(&body)).unwrap(), body);
            let request = sign_command("key", &body);
            assert!(verifies(&request) && !verifies(&sign_command("other", &body)));
            for _ in 0..50 {
                let mut bytes = request.to_string().into_bytes();
                let at = random.below(bytes.len());
                bytes[at] ^= 1 << random.below(7);
                let changed = serde_json::from_slice(&bytes).unwrap_or_default();
                assert_eq!(verifies(&changed), changed == request, "{changed}");
            }
        }
    }

    #[test]
    fn signature_matches_the_known_vector() {
        let body = json!({"realm": "acme", "command": "dlq_replay", "msg_id": "msg-demo-1"});
        assert_eq!(
            signature(
                COMMAND_ACTION,
                "demo-admin",
                1_760_000_000_000,
                "00112233445566778899aabbccddeeff",
                &body
            ),
            "a385169870d8532047f5a0cff460ba1781aff4391e1619d20cbac85081e5cfa0"
        );
    }
}
