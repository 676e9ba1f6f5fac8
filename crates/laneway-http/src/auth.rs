//! Who may do what: bearer tokens (JWT) and the roles that they name.

use std::borrow::Cow;
use std::fmt;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use axum::extract::Request;
use axum::http::header;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{AlgorithmParameters, EllipticCurve, Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Header, Validation, decode, decode_header};
use serde::Deserialize;
use tokio::sync::Notify;

use crate::error::ApiError;

/// Shortest secret: as long as the shortest hash, as RFC 7518 wants it.
const SECRET_BYTES_MIN: usize = 32;

/// Longest `sub` of a token: it is stored with every message that is pushed with it.
const SUBJECT_BYTES_MAX: usize = 1024;

/// Checks the tokens of requests. Cheap to clone; clones share their keys.
#[derive(Clone)]
pub struct Auth {
    rules: TokenRules,
    keys: Arc<RwLock<Arc<[Key]>>>,
    /// A token named a key that is not known.
    missed: Arc<Notify>,
}

/// A key that tokens may be signed with.
struct Key {
    /// As a token's head names it.
    id: Option<String>,
    key: DecodingKey,
    validation: Validation,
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
    /// One of its `aud`, if that counts.
    pub audience: Option<String>,
    /// How far clocks may be apart.
    pub clock_skew: Duration,
}

impl TokenRules {
    /// For tokens signed by a key with these algorithms, which are of one family.
    fn validation(&self, algorithms: Vec<Algorithm>) -> Validation {
        let mut validation = Validation::new(algorithms[0]);
        validation.algorithms = algorithms;
        validation.leeway = self.clock_skew.as_secs();
        validation.validate_nbf = true;
        match &self.audience {
            Some(audience) => validation.set_audience(&[audience]),
            None => validation.validate_aud = false,
        }
        if let Some(issuer) = &self.issuer {
            validation.set_issuer(&[issuer]);
            validation.required_spec_claims.insert("iss".to_owned());
        }
        if self.audience.is_some() {
            validation.required_spec_claims.insert("aud".to_owned());
        }
        validation
    }
}

impl Auth {
    /// Tokens signed with `key`: the text of a public key in PEM (RS256, RS384, RS512, or EdDSA), or a secret of at least 32 bytes (HS256,
    /// HS384, HS512).
    ///
    /// `None`: the text is neither.
    pub fn new(key: &str, rules: &TokenRules) -> Option<Self> {
        use Algorithm::{EdDSA, HS256, HS384, HS512, RS256, RS384, RS512};
        // Whatever stands before it, such as a certificate in words: taken for a secret, a public key would let everybody sign.
        let (key, algorithms) = if let Some(at) = key.find("-----BEGIN") {
            let pem = &key.as_bytes()[at..];
            if key.contains("PRIVATE KEY-----") {
                return None;
            }
            match DecodingKey::from_rsa_pem(pem) {
                Ok(key) => (key, vec![RS256, RS384, RS512]),
                Err(_) => (DecodingKey::from_ed_pem(pem).ok()?, vec![EdDSA]),
            }
        } else {
            let secret = key.trim();
            if secret.len() < SECRET_BYTES_MIN {
                return None;
            }
            (
                DecodingKey::from_secret(secret.as_bytes()),
                vec![HS256, HS384, HS512],
            )
        };
        let auth = Self::without_keys(rules);
        auth.take(vec![Key {
            id: None,
            key,
            validation: rules.validation(algorithms),
        }]);
        Some(auth)
    }

    /// Takes no token until [`Auth::learn`] has brought keys.
    pub fn without_keys(rules: &TokenRules) -> Self {
        Self {
            rules: rules.clone(),
            keys: Arc::new(RwLock::new(Arc::from([]))),
            missed: Arc::default(),
        }
    }

    /// Takes the public keys of a JSON Web Key Set (RFC 7517) in place of those known, and says how many. `None`, and nothing
    /// changes: it is no such set, or has no key that tokens can be checked with.
    pub fn learn(&self, key_set: &[u8]) -> Option<usize> {
        let set: KeySet = serde_json::from_slice(key_set).ok()?;
        let keys: Vec<Key> = set
            .keys
            .into_iter()
            .filter_map(|key| {
                // One of a kind that is not known here spoils no other.
                let jwk = &Jwk::deserialize(key).ok()?;
                Some(Key {
                    id: jwk.common.key_id.clone(),
                    validation: self.rules.validation(algorithms(jwk)?),
                    key: DecodingKey::from_jwk(jwk).ok()?,
                })
            })
            .collect();
        let count = keys.len();
        if count == 0 {
            return None;
        }
        self.take(keys);
        Some(count)
    }

    /// Resolves when a token came that no known key has signed, at once if one did since the last call. Cancel safe.
    pub async fn missed(&self) {
        self.missed.notified().await;
    }

    fn take(&self, keys: Vec<Key>) {
        *self.keys.write().unwrap_or_else(PoisonError::into_inner) = keys.into();
    }

    fn keys(&self) -> Arc<[Key]> {
        Arc::clone(&self.keys.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Refuses a request whose token does not allow it. Says who sent it: the token's `sub`, if it has one.
    pub(crate) fn check(&self, request: &Request, right: Right) -> Result<Option<Arc<str>>, ApiError> {
        if right == Right::Public {
            return Ok(None);
        }
        let header = request.headers().get(header::AUTHORIZATION);
        let header = header.and_then(|header| header.to_str().ok());
        let Some((scheme, token)) = header.and_then(|header| header.split_once(' ')) else {
            return Err(ApiError::unauthenticated("send a token: Authorization: Bearer …"));
        };
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Err(ApiError::unauthenticated("the scheme must be Bearer"));
        }
        let claims = self.claims(token.trim())?;
        if !claims.roles().any(|role| right.is_given_to(role)) {
            let roles: Vec<&str> = claims.roles().collect();
            return Err(ApiError::insufficient(right.name(), &roles));
        }
        match claims.sub {
            Some(sub) if sub.len() > SUBJECT_BYTES_MAX => Err(ApiError::unauthenticated(&format!(
                "the token's sub has {} bytes, the limit is {SUBJECT_BYTES_MAX}",
                sub.len()
            ))),
            sub => Ok(sub.map(Arc::from)),
        }
    }

    fn claims(&self, token: &str) -> Result<Claims, ApiError> {
        let refused = |error: jsonwebtoken::errors::Error| {
            ApiError::unauthenticated(&format!("the token is refused: {}", why_refused(&error)))
        };
        let head = decode_header(token).map_err(refused)?;
        let keys = self.keys();
        let mut refusal = None;
        for key in keys.iter().filter(|key| key.may_have_signed(&head)) {
            match decode(token, &key.key, &key.validation) {
                Ok(token) => return Ok(token.claims),
                Err(error) => {
                    // The key may have been renewed under its old name.
                    if matches!(error.kind(), ErrorKind::InvalidSignature) {
                        self.missed.notify_one();
                    }
                    refusal = Some(refused(error));
                }
            }
        }
        Err(refusal.unwrap_or_else(|| {
            self.missed.notify_one();
            ApiError::unauthenticated("the token is signed with a key or in a way that is not known here")
        }))
    }
}

/// In the words of whoever sent it.
fn why_refused(error: &jsonwebtoken::errors::Error) -> Cow<'static, str> {
    match error.kind() {
        ErrorKind::ExpiredSignature => "it has expired, get a new one".into(),
        ErrorKind::ImmatureSignature => "it is not valid yet".into(),
        ErrorKind::InvalidSignature => "it was not signed with the key that is set here".into(),
        ErrorKind::InvalidIssuer => "it is of another issuer (iss) than the one that is set here".into(),
        ErrorKind::InvalidAudience => "it is for another audience (aud) than the one that is set here".into(),
        ErrorKind::MissingRequiredClaim(claim) => format!("it has no {claim}").into(),
        _ => format!("it is no valid JWT ({error})").into(),
    }
}

impl Key {
    fn may_have_signed(&self, token: &Header) -> bool {
        let same_id = match (&self.id, &token.kid) {
            (Some(own), Some(named)) => own == named,
            _ => true,
        };
        same_id && self.validation.algorithms.contains(&token.alg)
    }
}

/// What a published key may sign with; `None` for one that is not for that. A secret in a public place is none.
fn algorithms(jwk: &Jwk) -> Option<Vec<Algorithm>> {
    use Algorithm::{ES256, ES384, EdDSA, RS256, RS384, RS512};
    if matches!(&jwk.common.public_key_use, Some(usage) if *usage != PublicKeyUse::Signature) {
        return None;
    }
    match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => Some(vec![RS256, RS384, RS512]),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => Some(vec![ES256]),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P384 => Some(vec![ES384]),
        AlgorithmParameters::OctetKeyPair(_) => Some(vec![EdDSA]),
        AlgorithmParameters::EllipticCurve(_) | AlgorithmParameters::OctetKey(_) => None,
    }
}

/// Who sent a request, for handlers.
#[derive(Clone, Debug)]
pub(crate) struct Sender(pub(crate) Arc<str>);

/// A JSON Web Key Set.
#[derive(Deserialize)]
struct KeySet {
    keys: Vec<serde_json::Value>,
}

/// What is read of a token.
#[derive(Debug, Deserialize)]
struct Claims {
    #[serde(default)]
    role: Option<String>,
    #[serde(default)]
    roles: Vec<String>,
    #[serde(default)]
    sub: Option<String>,
}

impl Claims {
    fn roles(&self) -> impl Iterator<Item = &str> {
        self.role.iter().chain(&self.roles).map(String::as_str)
    }
}

/// What a route needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    Public,
    Read,
    Write,
    ReadAndWrite,
    Admin,
}

impl Right {
    fn is_given_to(self, role: &str) -> bool {
        match role {
            "admin" => true,
            "read-write" => self != Self::Admin,
            "read-only" => self == Self::Read,
            "write-only" => self == Self::Write,
            _ => false,
        }
    }

    /// The least role that has it.
    fn name(self) -> &'static str {
        match self {
            Self::Public | Self::Read => "read-only",
            Self::Write => "write-only",
            Self::ReadAndWrite => "read-write",
            Self::Admin => "admin",
        }
    }
}

#[cfg(test)]
mod tests {
    use axum::body::Body;
    use axum::http::Method;
    use jsonwebtoken::{EncodingKey, Header, encode};
    use serde_json::{Value, json};

    use super::*;

    const SECRET: &str = "a secret of the tests, long enough";

    /// A time that is not over for long.
    const LATER: u64 = 32_503_680_000;

    fn status(auth: &Auth, target: (Method, &str), header: Option<String>) -> u16 {
        let mut request = Request::builder().method(target.0).uri(target.1);
        if let Some(header) = header {
            request = request.header(header::AUTHORIZATION, header);
        }
        let mut request = request.body(Body::empty()).unwrap();
        let right = crate::server::router::find(&mut request).unwrap().permission;
        match auth.check(&request, right) {
            Ok(_) => 200,
            Err(error) => error.parts().0,
        }
    }

    fn bearer(claims: &Value, secret: &str) -> Option<String> {
        let key = EncodingKey::from_secret(secret.as_bytes());
        let token = encode(&Header::new(Algorithm::HS384), claims, &key).unwrap();
        Some(format!("Bearer {token}"))
    }

    #[test]
    fn roles_open_what_they_are_for() {
        let auth = Auth::new(SECRET, &TokenRules::default()).unwrap();
        let check = |role: &str, expected: [u16; 5]| {
            let targets = [
                (Method::GET, "/api/v1/resources/queues/q"),
                (Method::POST, "/api/v1/push"),
                (Method::GET, "/api/v1/pop/queue/q"),
                (Method::DELETE, "/api/v1/resources/queues/q"),
                (Method::GET, "/metrics/detailed"),
            ];
            let found = targets.map(|target| {
                let claims = json!({"roles": ["other", role], "exp": LATER});
                status(&auth, target, bearer(&claims, SECRET))
            });
            assert_eq!(found, expected, "{role}");
        };
        check("admin", [200, 200, 200, 200, 200]);
        check("read-write", [200, 200, 200, 403, 200]);
        check("read-only", [200, 403, 403, 403, 200]);
        check("write-only", [403, 200, 403, 403, 200]);
        check("guest", [403, 403, 403, 403, 200]);
    }

    #[test]
    fn only_good_tokens_count() {
        let rules = TokenRules {
            issuer: Some("us".to_owned()),
            audience: Some("laneway".to_owned()),
            clock_skew: Duration::from_secs(30),
        };
        let auth = Auth::new(SECRET, &rules).unwrap();
        let push = |header| status(&auth, (Method::POST, "/api/v1/push"), header);
        let good = json!({"role": "admin", "exp": LATER, "iss": "us", "aud": ["x", "laneway"]});
        assert_eq!(push(bearer(&good, SECRET)), 200);
        assert_eq!(push(None), 401);
        assert_eq!(push(bearer(&good, "another secret, which is not the one")), 401);
        assert_eq!(push(Some("Basic eDp5".to_owned())), 401);
        assert_eq!(push(Some("Bearer x".to_owned())), 401);
        for (key, value) in [
            ("exp", json!(1_000_000)),
            ("exp", Value::Null),
            ("nbf", json!(LATER)),
            ("iss", json!("them")),
            ("iss", Value::Null),
            ("aud", json!("x")),
            ("aud", Value::Null),
        ] {
            let mut bad = good.clone();
            bad[key] = value.clone();
            if value.is_null() {
                bad.as_object_mut().unwrap().remove(key);
            }
            assert_eq!(push(bearer(&bad, SECRET)), 401, "{key} {value}");
        }
    }

    #[test]
    fn public_key_never_becomes_a_secret() {
        let pem = "-----BEGIN PUBLIC KEY-----\nMCowBQYDK2VwAyEA2+Jj2UvNCvQiUPNYRgSi0cJSPiJI6Rs6D0UTeEpQVj8=\n-----END PUBLIC KEY-----\n";
        let auth = Auth::new(&format!("# the key of our tokens\n{pem}"), &TokenRules::default()).unwrap();
        assert_eq!(auth.keys()[0].validation.algorithms, [Algorithm::EdDSA]);
        let private = pem.replace("PUBLIC", "PRIVATE");
        let broken = "-----BEGIN PUBLIC KEY-----\nx\n-----END PUBLIC KEY-----";
        for bad in ["", "too short", &private, broken] {
            assert!(Auth::new(bad, &TokenRules::default()).is_none(), "{bad}");
        }
    }

    /// The private key of RFC 8037 (A.1), behind what stands before each such key in PKCS #8.
    const PRIVATE_KEY: &str =
        "302e020100300506032b6570042204209d61b19deffd5a60ba844af492ec2cc44449c5697b326919703bac031cae7f60";

    /// The public one.
    const PUBLIC_KEY: &str = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";

    #[tokio::test]
    async fn published_keys_are_known_by_their_id() {
        let auth = Auth::without_keys(&TokenRules::default());
        let bytes = (0..PRIVATE_KEY.len()).step_by(2);
        let private_key: Vec<u8> = bytes
            .map(|at| u8::from_str_radix(&PRIVATE_KEY[at..at + 2], 16).unwrap())
            .collect();
        let push = |kid: &str| {
            let mut header = Header::new(Algorithm::EdDSA);
            header.kid = Some(kid.to_owned());
            let key = EncodingKey::from_ed_der(&private_key);
            let token = encode(&header, &json!({"role": "admin", "exp": LATER}), &key).unwrap();
            status(
                &auth,
                (Method::POST, "/api/v1/push"),
                Some(format!("Bearer {token}")),
            )
        };
        assert_eq!(push("old"), 401);
        auth.missed().await;
        let secret = json!({"kty": "oct", "k": "c2VjcmV0", "kid": "secret"});
        let set = |keys: Value| json!({ "keys": keys }).to_string();
        assert_eq!(auth.learn(b"no set"), None);
        assert_eq!(
            auth.learn(set(json!([secret])).as_bytes()),
            None,
            "a secret is no public key"
        );
        let key = json!({"kty": "OKP", "crv": "Ed25519", "x": PUBLIC_KEY, "kid": "old", "use": "sig"});
        let other = json!({"kty": "OKP", "crv": "Ed25519", "x": PUBLIC_KEY, "kid": "mail", "use": "enc"});
        let unheard_of = json!({"kty": "AKP", "kid": "old", "alg": "ML-DSA-44", "pub": "x"});
        let keys = set(json!([secret, unheard_of, key, other]));
        assert_eq!(auth.learn(keys.as_bytes()), Some(1));
        assert_eq!((push("old"), push("mail")), (200, 401));
        auth.missed().await;
    }
}
