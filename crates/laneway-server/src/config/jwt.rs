//! The JWT settings: where the keys come from and what tokens must contain.

use std::time::Duration;

use laneway_client::Downloader;
use laneway_http::{Auth, TokenRules};
use url::Url;

use super::ConfigError;
use super::check::{Checker, quoted};
use super::raw::RawHttpSettings;

/// Environment variables that turn authentication on in Queen.
const QUEEN_VARIABLES: [&str; 2] = ["JWT_ENABLED", "JWT_SECRET"];

/// The token verifier, if JWTs are configured.
pub(super) fn auth(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<Option<Auth>, ConfigError> {
    let non_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
    let rules = TokenRules {
        issuer: non_empty(&raw.jwt_issuer),
        audience: non_empty(&raw.jwt_audience),
        clock_skew: Duration::from_secs(raw.jwt_clock_skew_seconds),
    };
    let (key, file) = ("http.jwt_key_file", &raw.jwt_key_file);
    let auth = match (file.is_empty(), raw.jwt_keys_url.is_empty()) {
        (true, true) => return check_unused(raw, checker).map(|()| None),
        (true, false) => Auth::without_keys(&rules),
        (false, true) => Auth::from_key_file(&checker.read(key, file)?, &rules).map_err(|error| {
            checker.refusal(
                key,
                quoted(file),
                format!("a public key, a JWKS or an HMAC secret, but {error}"),
            )
        })?,
        (false, false) => return Err(checker.refusal(key, quoted(file), "empty when jwt_keys_url is set")),
    };
    if raw.jwt_role_claims.is_empty() {
        return Err(checker.refusal("http.jwt_role_claims", "[]", "at least one claim"));
    }
    if !raw.jwt_keys_url.is_empty() && raw.jwt_audience.is_empty() {
        let wanted = "the aud claim of Laneway's tokens when jwt_keys_url is set, because those keys also sign the tokens of other applications";
        return Err(checker.refusal("http.jwt_audience", quoted(&raw.jwt_audience), wanted));
    }
    Ok(Some(auth.with_role_claims(&raw.jwt_role_claims)))
}

/// Token rules without a key suggest that the operator believes authentication is on.
fn check_unused(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<(), ConfigError> {
    let wanted = "left out unless jwt_key_file or jwt_keys_url is set: without a key, tokens are not checked";
    for (key, value) in [
        ("http.jwt_issuer", &raw.jwt_issuer),
        ("http.jwt_audience", &raw.jwt_audience),
    ] {
        if !value.is_empty() {
            return Err(checker.refusal(key, quoted(value), wanted));
        }
    }
    if raw.jwt_role_claims != laneway_http::ROLE_CLAIMS_DEFAULT {
        return Err(checker.refusal(
            "http.jwt_role_claims",
            format!("{:?}", raw.jwt_role_claims),
            wanted,
        ));
    }
    if let Some(variable) = QUEEN_VARIABLES
        .iter()
        .find(|name| std::env::var_os(name).is_some())
    {
        tracing::warn!(
            variable,
            "ignoring a Queen variable: set http.jwt_key_file to require tokens"
        );
    }
    Ok(())
}

/// The JWKS endpoint, if there is one.
pub(super) fn endpoint(
    raw: &RawHttpSettings,
    checker: &Checker<'_>,
) -> Result<Option<Downloader>, ConfigError> {
    let (ca_key, ca_file) = ("http.jwt_keys_ca_file", &raw.jwt_keys_ca_file);
    let scheme = Url::parse(&raw.jwt_keys_url).map(|url| url.scheme().to_owned());
    let bad_ca = |wanted| checker.refusal(ca_key, quoted(ca_file), wanted);
    if !ca_file.is_empty() && scheme.as_deref() != Ok("https") {
        return Err(bad_ca("left out unless jwt_keys_url is an https URL"));
    }
    if raw.jwt_keys_url.is_empty() {
        return Ok(None);
    }
    // A malformed URL cannot be redacted, and may contain a password.
    let endpoint = Downloader::new(&raw.jwt_keys_url).ok_or_else(|| {
        checker.refusal(
            "http.jwt_keys_url",
            "(hidden)",
            "a valid URL that starts with https:// or http://",
        )
    })?;
    if ca_file.is_empty() {
        return Ok(Some(endpoint));
    }
    let endpoint = endpoint.with_roots(&checker.read(ca_key, ca_file)?);
    endpoint
        .map(Some)
        .ok_or_else(|| bad_ca("a file of PEM certificates"))
}
