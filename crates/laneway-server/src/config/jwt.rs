//! The JWT settings: where the keys come from and what tokens must contain.

use std::sync::Arc;
use std::time::Duration;

use laneway_client::Downloader;
use laneway_http::{Auth, ClaimRules, SignIn, TokenRules};
use laneway_node::access::Grant;
use serde_json::json;
use url::Url;

use super::ConfigError;
use super::check::{Checker, quoted};
use super::raw::RawHttpSettings;
use crate::key_set::{KeySource, discovery_url};

pub(super) const ROLE_CLAIMS: &str = "http.jwt_role_claims";

const GRANTS_MAX: usize = 1000;

/// Environment variables that turn authentication on in Queen.
const QUEEN_VARIABLES: [&str; 2] = ["JWT_ENABLED", "JWT_SECRET"];

/// Chooses the role claims of settings that name none. A provider may fill `role` and `roles` for other
/// applications, so the choice never depends on the grants: removing the last one must not give new rights.
pub(super) fn default_role_claims(
    raw: &mut RawHttpSettings,
    checker: &Checker<'_>,
) -> Result<(), ConfigError> {
    if is_discovered(raw) || !raw.jwt_client_id.is_empty() {
        raw.jwt_role_claims.clear();
    } else if names_keys(raw) && !raw.jwt_grants.is_empty() {
        let wanted = r#"set beside jwt_grants: [] to give rights only by group, or ["role", "roles"] if a token's own roles count too"#;
        return Err(checker.refusal(ROLE_CLAIMS, "(not set)", wanted));
    }
    Ok(())
}

fn names_keys(raw: &RawHttpSettings) -> bool {
    !raw.jwt_key_file.is_empty() || !raw.jwt_keys_url.is_empty()
}

fn is_discovered(raw: &RawHttpSettings) -> bool {
    !names_keys(raw) && !raw.jwt_issuer.is_empty()
}

/// The token verifier, if JWTs are configured.
pub(super) fn auth(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<Option<Auth>, ConfigError> {
    let non_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
    let rules = TokenRules {
        issuer: non_empty(&raw.jwt_issuer),
        audience: non_empty(&raw.jwt_audience),
        clock_skew: Duration::from_secs(raw.jwt_clock_skew_seconds),
        sign_in: sign_in(raw, checker)?,
    };
    let (key, file) = ("http.jwt_key_file", &raw.jwt_key_file);
    let auth = match (file.is_empty(), raw.jwt_keys_url.is_empty()) {
        (true, true) if raw.jwt_issuer.is_empty() => return check_unused(raw, checker).map(|()| None),
        (true, _) => Auth::without_keys(&rules),
        (false, true) => Auth::from_key_file(&checker.read(key, file)?, &rules).map_err(|error| {
            checker.refusal(
                key,
                quoted(file),
                format!("a public key, a JWKS or an HMAC secret, but {error}"),
            )
        })?,
        (false, false) => return Err(checker.refusal(key, quoted(file), "empty when jwt_keys_url is set")),
    };
    if file.is_empty() && raw.jwt_audience.is_empty() && rules.sign_in.is_none() {
        let wanted = "the aud claim of Laneway's tokens unless jwt_client_id is set, because a provider's keys also sign the tokens of other applications";
        return Err(checker.refusal("http.jwt_audience", quoted(&raw.jwt_audience), wanted));
    }
    auth.set_claim_rules(Arc::new(claim_rules(raw, checker)?));
    Ok(Some(auth))
}

fn sign_in(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<Option<SignIn>, ConfigError> {
    if raw.jwt_client_id.is_empty() {
        return Ok(None);
    }
    check_issuer(raw, checker)?;
    if !raw.jwt_scopes.iter().any(|scope| scope == "openid") {
        let scopes = format!("{:?}", raw.jwt_scopes);
        return Err(checker.refusal("http.jwt_scopes", scopes, "a list that includes openid"));
    }
    Ok(Some(SignIn {
        issuer: raw.jwt_issuer.clone(),
        client_id: raw.jwt_client_id.clone(),
        scopes: raw.jwt_scopes.clone(),
    }))
}

/// Checks that the issuer can be used for discovery. It is shown to anyone, so it must hold no password.
fn check_issuer(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<(), ConfigError> {
    let issuer = &raw.jwt_issuer;
    let has_scheme = issuer.starts_with("https://") || issuer.starts_with("http://");
    if has_scheme && !issuer.contains(['@', '?', '#']) && Url::parse(issuer).is_ok() {
        return Ok(());
    }
    let wanted = "the provider's https:// or http:// URL, without credentials or a query, for a sign-in or to find its keys";
    Err(checker.refusal("http.jwt_issuer", "(hidden)", wanted))
}

fn claim_rules(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<ClaimRules, ConfigError> {
    // A refusal would make a reload keep the last grant.
    if raw.jwt_role_claims.is_empty() && raw.jwt_grants.is_empty() {
        tracing::warn!("no JWT has any rights: set http.jwt_grants or http.jwt_role_claims");
    }
    let mut grants = Vec::new();
    for given in raw.jwt_grants.iter().cloned() {
        let refusal = |why: String| {
            let shown = format!("a grant for {}", quoted(&given.group));
            checker.refusal("http.jwt_grants", shown, format!("valid, but {why}"))
        };
        if given.group.is_empty() {
            return Err(refusal("group must not be empty".to_owned()));
        }
        if grants.len() == GRANTS_MAX {
            return Err(refusal(format!("there can be at most {GRANTS_MAX} grants")));
        }
        let grant = Grant::new(given.role, given.project, given.queues);
        grants.push((
            given.group.clone(),
            grant.map_err(|error| refusal(error.to_string()))?,
        ));
    }
    Ok(ClaimRules {
        role_claims: raw.jwt_role_claims.clone(),
        groups_claim: raw.jwt_groups_claim.clone(),
        name_claims: raw.jwt_name_claims.clone(),
        grants,
    })
}

/// Token rules without a key suggest that the operator believes authentication is on.
fn check_unused(raw: &RawHttpSettings, checker: &Checker<'_>) -> Result<(), ConfigError> {
    let wanted = "left out unless jwt_issuer, jwt_key_file or jwt_keys_url is set: without a key, tokens are not checked";
    let (given, default) = (json!(raw), json!(RawHttpSettings::default()));
    for key in [
        "http.jwt_audience",
        ROLE_CLAIMS,
        "http.jwt_grants",
        "http.jwt_groups_claim",
        "http.jwt_name_claims",
        "http.jwt_scopes",
    ] {
        let name = key.trim_start_matches("http.");
        if given[name] != default[name] {
            return Err(checker.refusal(key, &given[name], wanted));
        }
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

/// Where the keys are fetched from, if they are.
pub(super) fn endpoint(
    raw: &RawHttpSettings,
    checker: &Checker<'_>,
) -> Result<Option<KeySource>, ConfigError> {
    let (ca_key, ca_file) = ("http.jwt_keys_ca_file", &raw.jwt_keys_ca_file);
    let url = if is_discovered(raw) {
        check_issuer(raw, checker)?;
        discovery_url(&raw.jwt_issuer)
    } else {
        raw.jwt_keys_url.clone()
    };
    let scheme = Url::parse(&url).map(|url| url.scheme().to_owned());
    let bad_ca = |wanted| checker.refusal(ca_key, quoted(ca_file), wanted);
    if !ca_file.is_empty() && scheme.as_deref() != Ok("https") {
        return Err(bad_ca("left out unless the keys come from an https URL"));
    }
    if url.is_empty() {
        return Ok(None);
    }
    // A malformed URL cannot be redacted, and may contain a password.
    let mut url = Downloader::new(&url).ok_or_else(|| {
        checker.refusal(
            "http.jwt_keys_url",
            "(hidden)",
            "a valid URL that starts with https:// or http://",
        )
    })?;
    let roots = (!ca_file.is_empty())
        .then(|| checker.read(ca_key, ca_file))
        .transpose()?;
    if let Some(roots) = &roots {
        url = url
            .with_roots(roots)
            .ok_or_else(|| bad_ca("a file of PEM certificates"))?;
    }
    let issuer = is_discovered(raw).then(|| raw.jwt_issuer.clone());
    Ok(Some(KeySource { url, issuer, roots }))
}
