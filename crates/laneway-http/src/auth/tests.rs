use base64::prelude::BASE64_STANDARD;
use jsonwebtoken::Algorithm::{ES256, ES384, EdDSA, HS256, PS256, RS256, RS512};
use jsonwebtoken::EncodingKey;
use serde_json::json;

use super::*;

const SECRET: &str = "a secret of the tests, long enough";

/// The year 3000.
const LATER: u64 = 32_503_680_000;

fn fixture(name: &str) -> String {
    std::fs::read_to_string(format!("{}/tests/keys/{name}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

fn without_armor(pem: &str) -> String {
    pem.lines().filter(|line| !line.starts_with('-')).collect()
}

fn load(text: &str) -> Auth {
    Auth::from_key_file(text, &TokenRules::default()).unwrap()
}

fn sign(header: &Value, claims: &Value, key: &EncodingKey) -> String {
    let message = [header, claims]
        .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    let algorithm = Algorithm::deserialize(&header["alg"]).unwrap();
    format!(
        "{message}.{}",
        jsonwebtoken::crypto::sign(message.as_bytes(), key, algorithm).unwrap()
    )
}

fn hmac_token(claims: &Value, secret: &str) -> String {
    sign(
        &json!({"alg": HS256}),
        claims,
        &EncodingKey::from_secret(secret.as_bytes()),
    )
}

fn token(algorithm: Algorithm, kid: &str) -> String {
    let key = match algorithm {
        ES256 => EncodingKey::from_ec_pem(fixture("p256.key").as_bytes()),
        ES384 => EncodingKey::from_ec_pem(fixture("p384.key").as_bytes()),
        EdDSA => EncodingKey::from_ed_pem(fixture("ed25519.key").as_bytes()),
        _ => EncodingKey::from_rsa_pem(fixture("rsa.key").as_bytes()),
    };
    sign(
        &json!({"alg": algorithm, "kid": kid}),
        &json!({"exp": LATER}),
        &key.unwrap(),
    )
}

fn key_set(field: &str, value: Value) -> String {
    let mut key: Value = serde_json::from_str(&fixture("rsa.jwk")).unwrap();
    key[field] = value;
    json!({"keys": [{"kty": "oct", "k": "c2VjcmV0"}, {"kty": "AKP", "alg": "ML-DSA-44"}, key]}).to_string()
}

#[tokio::test]
async fn public_key_in_any_form_verifies_and_never_becomes_a_secret() {
    let mut files = vec![(fixture("rsa.jwk"), PS256), (key_set("use", json!("sig")), RS256)];
    for (name, algorithm) in [
        ("rsa.pub", RS256),
        ("rsa-pkcs1.pub", RS512),
        ("rsa.crt", RS256),
        ("p256.pub", ES256),
        ("p384.pub", ES384),
        ("ed25519.pub", EdDSA),
    ] {
        let pem = fixture(name);
        let der = BASE64_STANDARD.decode(without_armor(&pem)).unwrap();
        let forms = [
            format!("\u{feff}# signing key\n{pem}").replace('\n', "\r\n"),
            format!("{pem:?}"),
            without_armor(&pem),
            BASE64_URL_SAFE_NO_PAD.encode(&der),
            der.iter().map(|byte| format!("{byte:02x}")).collect(),
            BASE64_STANDARD.encode(&pem),
        ];
        files.extend(forms.map(|text| (text, algorithm)));
    }
    for (text, algorithm) in files {
        let auth = load(&text);
        assert!(auth.describe_keys().starts_with("public key"), "{text}");
        assert!(auth.verify(&token(algorithm, "any")).await.is_ok(), "{text}");
        assert!(
            auth.verify(&hmac_token(&json!({"exp": LATER}), text.trim()))
                .await
                .is_err(),
            "{text}"
        );
    }
}

#[test]
fn unusable_key_files_name_the_cause() {
    use KeyFileError::{NoSigningKey, PrivateKey, ShortSecret, Unsupported, Url};
    for (text, expected) in [
        ("", ShortSecret),
        ("too short", ShortSecret),
        (&fixture("p256.key"), PrivateKey),
        (&without_armor(&fixture("rsa.key")), PrivateKey),
        (&fixture("p521.pub"), Unsupported),
        (&without_armor(&fixture("rsa.pub"))[..100], Unsupported),
        ("ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI me@host", Unsupported),
        (&fixture("rsa.jwk")[..100], NoSigningKey),
        (&key_set("use", json!("enc")), NoSigningKey),
        (&key_set("key_ops", json!(["encrypt"])), NoSigningKey),
        (&key_set("alg", json!("HS256")), NoSigningKey),
        ("https://login.example/.well-known/jwks.json", Url),
    ] {
        assert_eq!(keys::parse_file(text).err(), Some(expected), "{text}");
    }
}

#[test]
fn corrupted_public_key_never_panics_or_becomes_a_secret() {
    for name in ["rsa.pub", "p256.pub", "ed25519.pub"] {
        let der = BASE64_STANDARD.decode(without_armor(&fixture(name))).unwrap();
        for bit in 0..der.len() * 8 {
            let mut corrupted = der.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            let pem = format!(
                "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----",
                BASE64_STANDARD.encode(corrupted)
            );
            assert!(
                keys::parse_file(&pem)
                    .iter()
                    .flatten()
                    .all(|key| !key.algorithms.contains(&HS256))
            );
        }
    }
}

#[test]
fn every_public_key_counts_but_no_ca_of_a_chain() {
    let both = load(&(fixture("p256.pub") + &fixture("p384.pub")));
    assert_eq!(both.describe_keys(), "public key [ES256], public key [ES384]");
    assert_eq!(
        load(&(fixture("localhost.crt") + &fixture("ca.crt"))).describe_keys(),
        "public key [ES256]"
    );
}

#[tokio::test]
async fn secrets_are_used_as_written() {
    for secret in [
        SECRET,
        &"30".repeat(32),
        &BASE64_STANDARD.encode([0x30; 32]),
        &"{x".repeat(16),
    ] {
        let auth = load(&format!("\u{feff}{secret}\r\n"));
        assert!(
            auth.verify(&hmac_token(&json!({"exp": LATER}), secret))
                .await
                .is_ok(),
            "{secret}"
        );
    }
}

#[tokio::test]
async fn invalid_claims_and_headers_are_rejected() {
    let rules = TokenRules {
        issuer: Some("us".to_owned()),
        audience: Some("laneway".to_owned()),
        clock_skew: Duration::from_secs(30),
        sign_in: None,
    };
    let auth = Auth::new(SECRET, &rules).unwrap();
    let good = json!({"exp": LATER, "iss": "us", "aud": ["x", "laneway"]});
    assert!(auth.verify(&hmac_token(&good, SECRET)).await.is_ok());
    let critical = json!({"alg": HS256, "crit": ["x"], "x": 1});
    let mut tokens = vec![
        "x".to_owned(),
        hmac_token(&good, "another secret"),
        sign(&critical, &good, &EncodingKey::from_secret(SECRET.as_bytes())),
    ];
    for (claim, value) in [
        ("exp", json!(1_000_000)),
        ("exp", Value::Null),
        ("nbf", json!(LATER)),
        ("nbf", json!(LATER.to_string())),
        ("nbf", json!(1e30)),
        ("iss", json!("them")),
        ("iss", Value::Null),
        ("aud", json!("x")),
        ("aud", Value::Null),
        ("sub", json!("x".repeat(1025))),
    ] {
        let mut bad = good.clone();
        bad[claim] = value;
        bad.as_object_mut().unwrap().retain(|_, value| !value.is_null());
        tokens.push(hmac_token(&bad, SECRET));
    }
    for token in tokens {
        assert_eq!(auth.verify(&token).await.unwrap_err().parts().0, 401, "{token}");
    }
}

#[tokio::test]
async fn token_of_another_client_needs_the_audience_of_the_api() {
    let sign_in = SignIn {
        issuer: "us".to_owned(),
        client_id: "console".to_owned(),
        scopes: Vec::new(),
    };
    let rules = TokenRules {
        audience: Some("api".to_owned()),
        sign_in: Some(sign_in),
        ..TokenRules::default()
    };
    let auth = Auth::new(SECRET, &rules).unwrap();
    for (aud, azp, is_accepted) in [
        (json!("console"), None, true),
        (json!(["console", "account"]), Some("console"), true),
        (json!(["console", "account"]), Some("wiki"), false),
        (json!("console"), Some("wiki"), false),
        (json!(["console", "api"]), Some("wiki"), true),
        (json!("api"), Some("wiki"), true),
    ] {
        let claims = json!({"exp": LATER, "aud": aud, "azp": azp});
        let verified = auth.verify(&hmac_token(&claims, SECRET)).await;
        assert_eq!(verified.is_ok(), is_accepted, "{claims}");
    }
}

#[tokio::test]
async fn without_an_audience_a_public_key_accepts_no_token_that_names_one() {
    let key = EncodingKey::from_rsa_pem(fixture("rsa.key").as_bytes()).unwrap();
    let auth = load(&fixture("rsa.pub"));
    assert!(auth.verify(&token(RS256, "k")).await.is_ok());
    for audience in [json!("billing"), json!(["billing", "shop"])] {
        let claims = json!({"exp": LATER, "aud": audience});
        let refused = auth.verify(&sign(&json!({"alg": RS256}), &claims, &key)).await;
        assert!(refused.unwrap_err().failure().message.contains("jwt_audience"));
        assert!(load(SECRET).verify(&hmac_token(&claims, SECRET)).await.is_ok());
    }
}

#[tokio::test]
async fn key_signs_only_with_its_own_algorithm() {
    let auth = load(&key_set("alg", json!("RS256")));
    assert!(auth.verify(&token(RS256, "k")).await.is_ok());
    assert!(auth.verify(&token(RS512, "k")).await.is_err());
}

#[tokio::test]
async fn roles_come_from_the_configured_claims() {
    let claims = json!({
        "exp": LATER, "role": ["a"], "roles": "billing admin", "scope": "openid c",
        "realm_access": {"roles": ["d", 5]}, "https://a.example/roles": ["e"],
    });
    let token = hmac_token(&claims, SECRET);
    assert_eq!(
        load(SECRET).verify(&token).await.unwrap().roles,
        ["a", "billing admin"]
    );
    let names = [
        "scope",
        "realm_access.roles",
        "https://a.example/roles",
        "no.such",
    ]
    .map(str::to_owned);
    let auth = load(SECRET);
    auth.set_claim_rules(Arc::new(ClaimRules {
        role_claims: names.into(),
        ..ClaimRules::default()
    }));
    assert_eq!(
        auth.verify(&token).await.unwrap().roles,
        ["openid", "c", "d", "e"]
    );
}

#[tokio::test]
async fn requests_with_unknown_keys_share_one_fetch() {
    let auth = load(&key_set("kid", json!("old")));
    assert_eq!(auth.learn(b"not a key set"), None);
    assert!(auth.verify(&token(RS256, "old")).await.is_ok());
    let mut waiters = auth.key_waiters();
    let fetch = async {
        auth.missed().await;
        waiters
            .wake_after(async { auth.learn(key_set("kid", json!("new")).as_bytes()) })
            .await
    };
    let (new, unknown) = (token(RS256, "new"), token(RS256, "unknown"));
    let (new, unknown, keys) = tokio::join!(auth.verify(&new), auth.verify(&unknown), fetch);
    assert_eq!((new.is_ok(), unknown.is_ok(), keys), (true, false, Some(1)));
}
