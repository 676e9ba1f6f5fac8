//! Verifies AWS Signature Version 4 by signing the request again with Amazon's signer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use aws_credential_types::Credentials;
use aws_sigv4::http_request::{SignableBody, SignableRequest, SignatureLocation, SigningSettings, sign};
use aws_sigv4::sign::v4::SigningParams;
use axum::http::request::Parts;
use subtle::ConstantTimeEq;
use time::OffsetDateTime;
use time::format_description::well_known::Iso8601;
use url::form_urlencoded;

use super::error::{Code, Result};
use super::protocol::header_text;
use super::service::Service;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SKEW_MAX: Duration = Duration::from_secs(15 * 60);
const EXPIRES_SECONDS_MAX: u64 = 7 * 24 * 3600;

/// The `X-Amz-` parameters of a presigned URL that the signer adds by itself.
const PRESIGNED_FIELDS: [&str; 6] = [
    "Algorithm",
    "Credential",
    "Date",
    "Expires",
    "SignedHeaders",
    "Signature",
];

/// A request's signature, not yet verified.
pub(crate) struct Signature {
    pub(crate) key_id: String,
    pub(crate) service: Service,
    region: String,
    time: SystemTime,
    /// Set in a presigned URL.
    expires: Option<Duration>,
    signed_headers: BTreeSet<String>,
    hex: String,
}

impl Signature {
    pub(crate) fn parse(parts: &Parts) -> Result<Self> {
        let query: Vec<_> =
            form_urlencoded::parse(parts.uri.query().unwrap_or_default().as_bytes()).collect();
        let authorization =
            header_text(&parts.headers, "authorization").and_then(|value| value.split_once(' '));
        let fields: BTreeMap<&str, &str> = match authorization {
            Some((algorithm, fields)) => {
                let date = header_text(&parts.headers, "x-amz-date").unwrap_or_default();
                let fields = fields.split(',').filter_map(|field| field.trim().split_once('='));
                fields.chain([("Algorithm", algorithm), ("Date", date)]).collect()
            }
            None => query
                .iter()
                .filter_map(|(name, value)| Some((presigned_field(name)?, &**value)))
                .collect(),
        };
        if fields.get("Algorithm") != Some(&ALGORITHM) {
            return Err(
                Code::InvalidClientTokenId.with(format!("sign the request with {ALGORITHM} and an API key"))
            );
        }
        Self::from_fields(&fields, authorization.is_none()).ok_or_else(|| {
            Code::SignatureDoesNotMatch.with("the signature needs a credential scoped to sqs, sns or sts, X-Amz-Date, a signed host header and, in a URL, an X-Amz-Expires of at most 7 days")
        })
    }

    fn from_fields(fields: &BTreeMap<&str, &str>, is_presigned: bool) -> Option<Self> {
        let credential: Vec<_> = fields.get("Credential")?.splitn(5, '/').collect();
        let [key_id, day, region, service, "aws4_request"] = credential[..] else {
            return None;
        };
        let date = fields
            .get("Date")
            .filter(|date| date.len() == 16 && date.ends_with('Z') && date.get(..8) == Some(day))?;
        let seconds = OffsetDateTime::parse(date, &Iso8601::DEFAULT)
            .ok()?
            .unix_timestamp();
        let expires = if is_presigned {
            Some(
                fields
                    .get("Expires")?
                    .parse()
                    .ok()
                    .filter(|seconds| *seconds <= EXPIRES_SECONDS_MAX)?,
            )
        } else {
            None
        };
        let signature = Self {
            key_id: key_id.to_owned(),
            service: Service::ALL.into_iter().find(|known| known.name() == service)?,
            region: region.to_owned(),
            time: SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.try_into().ok()?),
            expires: expires.map(Duration::from_secs),
            signed_headers: fields
                .get("SignedHeaders")?
                .split(';')
                .map(str::to_ascii_lowercase)
                .collect(),
            hex: (*fields.get("Signature")?).to_owned(),
        };
        signature.signed_headers.contains("host").then_some(signature)
    }

    pub(crate) fn check_time(&self, now: SystemTime) -> Result<()> {
        if self.time > now + SKEW_MAX || now > self.time + self.expires.unwrap_or(SKEW_MAX) {
            return Err(Code::SignatureDoesNotMatch
                .with("Signature expired or not yet current: check the client's clock"));
        }
        Ok(())
    }

    pub(crate) fn verify(&self, service: Service, secret: &str, parts: &Parts, body: &[u8]) -> Result<()> {
        if service != self.service {
            return Err(Code::SignatureDoesNotMatch.with(format!(
                "this action needs a credential scoped to {}",
                service.name()
            )));
        }
        // Whoever holds a presigned URL could otherwise add this header to run another action.
        let adds_action = self.expires.is_some()
            && parts.headers.contains_key("x-amz-target")
            && !self.signed_headers.contains("x-amz-target");
        match self.compute(secret, parts, body) {
            Some(expected) if !adds_action && bool::from(expected.as_bytes().ct_eq(self.hex.as_bytes())) => Ok(()),
            _ => Err(Code::SignatureDoesNotMatch.with("the signature does not match: the secret access key is the whole API key (lw_...), and proxies must keep the Host header")),
        }
    }

    fn compute(&self, secret: &str, parts: &Parts, body: &[u8]) -> Option<String> {
        let mut settings = SigningSettings::default();
        settings.excluded_headers = None;
        settings.expires_in = self.expires;
        let mut query: Vec<_> = parts.uri.query().unwrap_or_default().split('&').collect();
        if self.expires.is_some() {
            settings.signature_location = SignatureLocation::QueryParams;
            query.retain(|pair| pair.split('=').next().and_then(presigned_field).is_none());
        }
        let mut headers = Vec::new();
        for (name, value) in &parts.headers {
            if self.signed_headers.contains(name.as_str()) {
                headers.push((name.as_str(), str::from_utf8(value.as_bytes()).ok()?));
            }
        }
        // The signer wants an absolute URI, but signs the Host header.
        let uri = format!("http://unused{}?{}", parts.uri.path(), query.join("&"));
        let request = SignableRequest::new(
            parts.method.as_str(),
            uri,
            headers.into_iter(),
            SignableBody::Bytes(body),
        )
        .ok()?;
        let identity = Credentials::new(&self.key_id, secret, None, None, "laneway").into();
        let params = SigningParams::builder()
            .identity(&identity)
            .region(&self.region)
            .name(self.service.name())
            .time(self.time)
            .settings(settings);
        Some(sign(request, &params.build().ok()?.into()).ok()?.into_parts().1)
    }
}

fn presigned_field(parameter: &str) -> Option<&str> {
    parameter
        .strip_prefix("X-Amz-")
        .filter(|field| PRESIGNED_FIELDS.contains(field))
}

#[cfg(test)]
mod tests {
    use axum::http::Request;

    use super::*;

    #[test]
    fn known_signature_covers_secret_body_and_time() {
        let authorization = "AWS4-HMAC-SHA256 Credential=id/20260101/us-east-1/sqs/aws4_request, SignedHeaders=host;x-amz-date, \
            Signature=a4a2a3a8b753d7e15dc6d18121308c436f59a672a6d98468a0ca2fbbd9073230";
        let request = Request::post("/")
            .header("host", "127.0.0.1:6632")
            .header("x-amz-date", "20260101T000000Z");
        let (parts, ()) = request
            .header("authorization", authorization)
            .body(())
            .unwrap()
            .into_parts();
        let signature = Signature::parse(&parts).unwrap();
        signature.verify(Service::Sqs, "secret", &parts, b"{}").unwrap();
        signature
            .verify(Service::Sqs, "other", &parts, b"{}")
            .unwrap_err();
        signature
            .verify(Service::Sqs, "secret", &parts, b"{ }")
            .unwrap_err();
        for (seconds, is_valid) in [(900, true), (901, false)] {
            let skew = Duration::from_secs(seconds);
            assert_eq!(signature.check_time(signature.time + skew).is_ok(), is_valid);
            assert_eq!(signature.check_time(signature.time - skew).is_ok(), is_valid);
        }
    }
}
