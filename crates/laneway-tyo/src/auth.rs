//! Admission to realms: tokens, pre-shared keys and roles.

use std::collections::BTreeMap;
use std::fmt;

use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;

use crate::admission::Credential;
use crate::error::{Error, Result};
use crate::fields::Fields;
use crate::ids::hash;

pub(crate) const DEFAULT_REALM: &str = "default";
/// Its subscribers see the messages of all realms.
pub(crate) const ADMIN_REALM: &str = "*";

/// The `auth` block of a tyo-mq settings file.
#[derive(Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AuthSettings {
    pub(crate) enabled: bool,
    pub(crate) realms: BTreeMap<String, Realm>,
    pub(crate) tokens: Vec<Token>,
    pub(crate) jwt_secret: Option<String>,
    /// The registry revision that these settings reflect.
    #[serde(skip)]
    pub(crate) revision: u64,
    /// How often each realm was removed.
    #[serde(skip)]
    pub(crate) removals: BTreeMap<String, u64>,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Realm {
    pub(crate) required: Option<bool>,
    pub(crate) key: Option<String>,
    pub(crate) require_key: Option<bool>,
    pub(crate) require_acceptance: Option<bool>,
    pub(crate) manager_key: Option<String>,
    pub(crate) allow_anonymous: Option<bool>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Token {
    /// Empty for an enrolled token, of which only the hash is kept.
    #[serde(default, skip_serializing)]
    pub(crate) token: String,
    #[serde(default)]
    pub(crate) token_hash: String,
    #[serde(flatten)]
    pub(crate) grant: Grant,
    pub(crate) client_id: Option<String>,
    pub(crate) client_name: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Grant {
    pub(crate) realm: String,
    pub(crate) role: Role,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    Producer,
    Consumer,
    Both,
    Manager,
    Admin,
}

impl Role {
    pub(crate) fn includes(self, wanted: Self) -> bool {
        self == wanted || !matches!(self, Self::Producer | Self::Consumer)
    }
}

impl fmt::Debug for AuthSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AuthSettings")
            .field("enabled", &self.enabled)
            .finish_non_exhaustive()
    }
}

impl AuthSettings {
    /// Reads a settings file. Blocks other than `auth` are ignored.
    pub fn from_json(text: &str) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct File {
            auth: AuthSettings,
        }
        let File { mut auth } =
            laneway_node::bounded_json::parse(text.trim_start_matches('\u{feff}').as_bytes())?;
        for entry in &mut auth.tokens {
            if entry.token.is_empty() {
                return Err(serde::de::Error::missing_field("token"));
            }
            entry.token_hash = token_hash(&entry.token);
        }
        Ok(auth)
    }

    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    pub fn add_admin_token(&mut self, token: &str) {
        self.tokens.push(Token {
            token: token.to_owned(),
            token_hash: token_hash(token),
            client_id: None,
            client_name: None,
            grant: Grant {
                realm: ADMIN_REALM.to_owned(),
                role: Role::Admin,
            },
        });
    }

    pub(crate) fn admin_tokens(&self) -> impl Iterator<Item = &str> {
        self.tokens
            .iter()
            .filter(|Token { token, grant, .. }| {
                !token.is_empty() && grant.realm == ADMIN_REALM && grant.role == Role::Admin
            })
            .map(|entry| entry.token.as_str())
    }

    pub(crate) fn has_realm(&self, name: &str) -> bool {
        self.realms.contains_key(name) || self.tokens.iter().any(|token| token.grant.realm == name)
    }

    pub(crate) fn removal_count(&self, realm: &str) -> u64 {
        self.removals.get(realm).copied().unwrap_or(0)
    }

    pub(crate) fn allows_anonymous(&self, realm: &str) -> bool {
        realm == DEFAULT_REALM
            || self
                .realms
                .get(realm)
                .is_some_and(|realm| realm.allow_anonymous == Some(true))
    }

    pub(crate) fn authenticate(&self, fields: &Fields, realm: &str) -> Result<(Grant, Credential)> {
        if let Some(token) = fields
            .get::<String>(&["token"], "a string")?
            .filter(|token| !token.is_empty())
        {
            let given = token_hash(&token);
            let listed = self
                .tokens
                .iter()
                .find(|entry| entry.token_hash.as_bytes().ct_eq(given.as_bytes()).into());
            return listed
                .map(|entry| (entry.grant.clone(), Credential::Token(given)))
                .or_else(|| self.verify_jwt(&token))
                .ok_or_else(|| Error::new(401, "Invalid authentication token"));
        }
        let is_open = self
            .realms
            .get(realm)
            .is_some_and(|realm| realm.required == Some(false));
        let key = fields.name(&["key"])?;
        let role = match fields.name(&["role"])?.map(|role| role.to_lowercase()).as_deref() {
            Some("manager") => return Err(Error::new(401, "Manager role requires manual authorization")),
            Some("producer") => Role::Producer,
            Some("consumer") => Role::Consumer,
            None if key.is_none() && !is_open => return Err(Error::new(401, "Missing authentication token")),
            _ => Role::Both,
        };
        Ok((self.admit(realm, role, key.as_deref())?, Credential::Key(key)))
    }

    /// Whether a socket can produce without authenticating.
    pub(crate) fn admits_any_producer(&self) -> bool {
        !self.enabled || self.admit(DEFAULT_REALM, Role::Producer, None).is_ok()
    }

    /// Admission without a token.
    pub(crate) fn admit(&self, name: &str, role: Role, key: Option<&str>) -> Result<Grant> {
        if name == ADMIN_REALM {
            return Err(Error::new(401, "Realm '*' requires a token"));
        }
        let realm = self.realms.get(name).cloned().unwrap_or_default();
        if realm.required != Some(false) {
            let has_key = realm
                .key
                .as_deref()
                .zip(key)
                .is_some_and(|(wanted, given)| secrets_equal(wanted, given));
            if role.includes(Role::Consumer)
                && realm.require_key.unwrap_or_else(|| realm.key.is_some())
                && !has_key
            {
                return Err(Error::new(
                    401,
                    format!("Realm '{name}' requires a valid pre-shared key"),
                ));
            }
            if role.includes(Role::Producer) && realm.require_acceptance != Some(false) {
                return Err(Error::new(
                    403,
                    format!("Producer must be accepted into realm '{name}'"),
                ));
            }
        }
        Ok(Grant {
            realm: name.to_owned(),
            role,
        })
    }

    /// A realm's manager key signs tokens for that realm only.
    fn verify_jwt(&self, token: &str) -> Option<(Grant, Credential)> {
        #[derive(Deserialize)]
        struct Claims {
            realm: String,
            role: Role,
            exp: Option<f64>,
        }
        // The library parses the header before it checks the signature.
        const HEADER_BYTES_MAX: usize = 1 << 10;
        if token.find('.')? > HEADER_BYTES_MAX {
            return None;
        }
        let mut rules = Validation::new(Algorithm::HS256);
        rules.required_spec_claims.clear();
        (rules.validate_nbf, rules.validate_aud, rules.leeway) = (true, false, 0);
        let verify = |secret: &Option<String>| {
            let secret = secret.clone().filter(|secret| !secret.is_empty())?;
            let key = DecodingKey::from_secret(secret.as_bytes());
            let Claims { realm, role, exp } = jsonwebtoken::decode(token, &key, &rules).ok()?.claims;
            Some((Grant { realm, role }, Credential::Jwt { secret, expires: exp }))
        };
        verify(&self.jwt_secret).or_else(|| {
            self.realms.iter().find_map(|(name, realm)| {
                verify(&realm.manager_key).filter(|(grant, _)| grant.realm == *name)
            })
        })
    }
}

pub(crate) fn token_hash(token: &str) -> String {
    hex::encode(digest(&SHA256, token.as_bytes()))
}

/// Compares in constant time. Hashing first hides the length too.
pub(crate) fn secrets_equal(a: &str, b: &str) -> bool {
    hash(&[a]).to_be_bytes().ct_eq(&hash(&[b]).to_be_bytes()).into()
}
