//! JWT verification.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, Validation, decode};
use laneway_node::bounded_json;
use parking_lot::RwLock;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::{Notify, mpsc, oneshot};

use crate::error::ApiError;
pub use claims::ClaimRules;
pub(crate) use claims::Claims;
use keys::Key;
pub use keys::KeyFileError;

mod claims;
mod keys;

/// Requests that may wait for a JWKS fetch. Further ones are rejected at once.
const KEY_WAITERS_MAX: usize = 1024;

/// Longest wait for a JWKS fetch.
const KEY_WAIT_MAX: Duration = Duration::from_secs(10);

/// Verifies JWTs. Cheap to clone; clones share their keys.
#[derive(Clone)]
pub struct Auth {
    rules: TokenRules,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    keys: RwLock<Arc<[(Key, Validation)]>>,
    claim_rules: RwLock<Arc<ClaimRules>>,
    token_endpoint: RwLock<Option<String>>,
    missed: Notify,
    waiters: RwLock<Option<mpsc::Sender<oneshot::Sender<()>>>>,
}

impl fmt::Debug for Auth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Auth")
            .field("keys", &self.keys().len())
            .finish_non_exhaustive()
    }
}

/// What a token must have besides a good signature and a time that is not over.
#[derive(Clone, Debug, Default)]
pub struct TokenRules {
    /// Its `iss`, if that counts.
    pub issuer: Option<String>,
    /// One of its `aud`. Without this, a token that a public key verifies must name no audience.
    pub audience: Option<String>,
    /// How far clocks may be apart.
    pub clock_skew: Duration,
    /// Its client id is accepted as an `aud` too, because that is the audience of an ID token.
    pub sign_in: Option<SignIn>,
}

/// The OpenID Connect client with which people sign in.
#[derive(Clone, Debug)]
pub struct SignIn {
    pub issuer: String,
    pub client_id: String,
    pub scopes: Vec<String>,
}

impl TokenRules {
    /// For tokens signed by a key with these algorithms, which are of one family.
    fn validation(&self, algorithms: Vec<Algorithm>) -> Validation {
        let is_hmac = matches!(
            algorithms[0],
            Algorithm::HS256 | Algorithm::HS384 | Algorithm::HS512
        );
        let mut validation = Validation::new(algorithms[0]);
        validation.algorithms = algorithms;
        validation.leeway = self.clock_skew.as_secs();
        validation.validate_nbf = true;
        let client_id = self.sign_in.as_ref().map(|sign_in| &sign_in.client_id);
        let audiences = Vec::from_iter(self.audience.iter().chain(client_id));
        if audiences.is_empty() {
            // An identity provider signs the tokens of all its applications with the same public keys.
            validation.validate_aud = !is_hmac;
        } else {
            validation.set_audience(&audiences);
            validation.required_spec_claims.insert("aud".to_owned());
        }
        if let Some(issuer) = &self.issuer {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        validation
    }

    /// What [`Self::validation`] leaves open.
    fn check(&self, claims: &Value) -> Result<(), ApiError> {
        // jsonwebtoken ignores an `nbf` that it cannot read (GHSA-h395-gr6q-cpjc).
        let nbf = &claims["nbf"];
        if !nbf.is_null() && nbf.as_f64().is_none_or(|seconds| seconds >= 1e18) {
            return Err(invalid("nbf must be a number of seconds"));
        }
        // A provider may list our client in the `aud` of another client's tokens. OpenID Connect Core 1.0,
        // section 3.1.3.7.
        let (aud, azp) = (&claims["aud"], &claims["azp"]);
        let is_foreign = |sign_in: &SignIn| !azp.is_null() && *azp != sign_in.client_id;
        let is_in_aud =
            |name: &String| aud == name || aud.as_array().is_some_and(|all| all.iter().any(|it| it == name));
        if self.sign_in.as_ref().is_some_and(is_foreign) && !self.audience.as_ref().is_some_and(is_in_aud) {
            return Err(invalid(
                "it was issued to another client (azp), and its aud lacks the node's jwt_audience",
            ));
        }
        Ok(())
    }
}

impl Auth {
    /// [`Auth::from_key_file`] without the reason for a failure.
    pub fn new(key: &str, rules: &TokenRules) -> Option<Self> {
        Self::from_key_file(key, rules).ok()
    }

    /// Accepts tokens signed by the keys in `text`: public keys (PEM, base64 DER, JWK or JWKS), or an HMAC
    /// secret.
    pub fn from_key_file(text: &str, rules: &TokenRules) -> Result<Self, KeyFileError> {
        let auth = Self::without_keys(rules);
        auth.set_keys(keys::parse_file(text)?);
        Ok(auth)
    }

    /// Rejects every token until [`Auth::learn`] provides keys.
    pub fn without_keys(rules: &TokenRules) -> Self {
        Self {
            rules: rules.clone(),
            shared: Arc::default(),
        }
    }

    /// How the claims of a token are read.
    pub fn claim_rules(&self) -> Arc<ClaimRules> {
        Arc::clone(&self.shared.claim_rules.read())
    }

    /// Replaces those rules, in every clone.
    pub fn set_claim_rules(&self, rules: Arc<ClaimRules>) {
        *self.shared.claim_rules.write() = rules;
    }

    pub fn sign_in(&self) -> Option<&SignIn> {
        self.rules.sign_in.as_ref()
    }

    /// The provider's token endpoint, once discovery has found one.
    pub fn token_endpoint(&self) -> Option<String> {
        self.shared.token_endpoint.read().clone()
    }

    pub fn set_token_endpoint(&self, url: Option<String>) {
        *self.shared.token_endpoint.write() = url;
    }

    /// Replaces the keys with those of a JWKS (RFC 7517) and returns their number.
    ///
    /// Returns `None` and changes nothing if the set has no usable public key.
    pub fn learn(&self, key_set: &[u8]) -> Option<usize> {
        let keys = keys::parse_jwks(str::from_utf8(key_set).ok()?).ok()?;
        let count = keys.len();
        self.set_keys(keys);
        Some(count)
    }

    /// Replaces the keys with those of `other`, in every clone.
    pub fn replace_keys(&self, other: &Self) {
        self.set_keys(other.keys().iter().map(|(key, _)| key.clone()));
    }

    /// Names the type and algorithms of each key, such as `public key [ES256]`.
    pub fn describe_keys(&self) -> String {
        let names: Vec<String> = self.keys().iter().map(|(key, _)| key.to_string()).collect();
        names.join(", ")
    }

    /// Resolves when a token matches no known key, or at once if one did since the last call. Cancel safe.
    pub async fn missed(&self) {
        self.shared.missed.notified().await;
    }

    /// Makes requests with an unknown key wait for the next fetch, until the result is dropped.
    pub fn key_waiters(&self) -> KeyWaiters {
        let (sender, receiver) = mpsc::channel(KEY_WAITERS_MAX);
        *self.shared.waiters.write() = Some(sender);
        KeyWaiters(receiver)
    }

    /// Checks a token's signature and claims.
    pub(crate) async fn verify(&self, token: &str) -> Result<Claims, ApiError> {
        let header = Header::parse(token)?;
        if !self.keys().iter().any(|(key, _)| header.matches(key)) {
            self.wait_for_fetch().await;
        }
        for (key, validation) in self.keys().iter().filter(|(key, _)| header.matches(key)) {
            match decode::<Box<RawValue>>(token, &key.decoding, validation) {
                Ok(token) => {
                    let claims: Value = bounded_json::parse(token.claims.get().as_bytes())
                        .map_err(|error| invalid(&format!("its claims are refused: {error}")))?;
                    self.rules.check(&claims)?;
                    return Claims::read(&claims, &self.claim_rules(), self.rules.clock_skew);
                }
                Err(error) if *error.kind() == ErrorKind::InvalidSignature => {}
                Err(error) => return Err(invalid(&reason(&error))),
            }
        }
        // The issuer may have replaced a key and kept its id.
        self.shared.missed.notify_one();
        Err(invalid("its signature matches no configured key and algorithm"))
    }

    async fn wait_for_fetch(&self) {
        let (done, fetched) = oneshot::channel();
        let waiters = self.shared.waiters.read().clone();
        if waiters.is_some_and(|waiters| waiters.try_send(done).is_ok()) {
            self.shared.missed.notify_one();
            let _ = tokio::time::timeout(KEY_WAIT_MAX, fetched).await;
        }
    }

    fn set_keys(&self, keys: impl IntoIterator<Item = Key>) {
        let keys = keys.into_iter().map(|key| {
            let validation = self.rules.validation(key.algorithms.clone());
            (key, validation)
        });
        *self.shared.keys.write() = keys.collect();
    }

    fn keys(&self) -> Arc<[(Key, Validation)]> {
        Arc::clone(&self.shared.keys.read())
    }
}

/// The requests that wait for a JWKS fetch.
#[derive(Debug)]
pub struct KeyWaiters(mpsc::Receiver<oneshot::Sender<()>>);

impl KeyWaiters {
    /// Runs `fetch`, then wakes the requests that were waiting when it began. Later ones may need a newer key
    /// set.
    pub async fn wake_after<T>(&mut self, fetch: impl Future<Output = T>) -> T {
        let waiting: Vec<_> = std::iter::from_fn(|| self.0.try_recv().ok())
            .take(KEY_WAITERS_MAX)
            .collect();
        let fetched = fetch.await;
        drop(waiting);
        fetched
    }
}

/// A token's header. The library's type ignores `crit`.
#[derive(Deserialize)]
struct Header {
    alg: Algorithm,
    kid: Option<String>,
    crit: Option<IgnoredAny>,
}

impl Header {
    fn parse(token: &str) -> Result<Self, ApiError> {
        let header: Self = token
            .split_once('.')
            .and_then(|(header, _)| BASE64_URL_SAFE_NO_PAD.decode(header).ok())
            .and_then(|json| bounded_json::parse(&json).ok())
            .ok_or_else(|| invalid("it is not a JWT with a supported algorithm"))?;
        // RFC 7515 section 4.1.11. No extension is supported.
        if header.crit.is_some() {
            return Err(invalid("it requires an unsupported extension (crit)"));
        }
        Ok(header)
    }

    fn matches(&self, key: &Key) -> bool {
        (key.id.is_none() || self.kid.is_none() || key.id == self.kid) && key.algorithms.contains(&self.alg)
    }
}

fn invalid(reason: &str) -> ApiError {
    ApiError::unauthenticated(&format!("invalid token: {reason}"))
}

fn reason(error: &jsonwebtoken::errors::Error) -> Cow<'static, str> {
    match error.kind() {
        ErrorKind::ExpiredSignature => "it has expired".into(),
        ErrorKind::ImmatureSignature => "it is not valid yet".into(),
        ErrorKind::InvalidIssuer => "wrong issuer (iss)".into(),
        ErrorKind::InvalidAudience => {
            "wrong audience (aud): it must be the node's jwt_audience or jwt_client_id".into()
        }
        ErrorKind::MissingRequiredClaim(claim) => format!("it has no {claim}").into(),
        _ => format!("it is malformed ({error})").into(),
    }
}

#[cfg(test)]
mod tests;
