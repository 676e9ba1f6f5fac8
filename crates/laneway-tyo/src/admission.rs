//! What let a socket in, so that its access can be checked again when settings change or time passes.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::auth::{AuthSettings, DEFAULT_REALM, Grant};
use crate::error::{Error, Result};
use crate::ids::now_ms;

pub(crate) enum Credential {
    /// The hash of a configured or enrolled token.
    Token(String),
    Jwt {
        /// The key that verified it.
        secret: String,
        /// In seconds since 1970.
        expires: Option<f64>,
    },
    /// No token, and perhaps the realm's pre-shared key.
    Key(Option<String>),
}

/// How far a test has moved the clock by which the tokens of open sockets expire.
#[cfg(test)]
pub(crate) static SKIPPED_MS: AtomicU64 = AtomicU64::new(0);

fn expiry_now_ms() -> u64 {
    #[cfg(test)]
    return now_ms() + SKIPPED_MS.load(Relaxed);
    #[cfg(not(test))]
    now_ms()
}

pub(crate) struct Admission {
    pub(crate) grant: Grant,
    credential: Credential,
    /// How often the realm had been removed.
    removals: u64,
    /// The newest revision of the settings that admits it.
    checked: AtomicU64,
}

impl std::fmt::Debug for Admission {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.grant.fmt(f)
    }
}

impl Admission {
    pub(crate) fn new(auth: &AuthSettings, grant: Grant, credential: Credential) -> Self {
        Self {
            removals: auth.removal_count(&grant.realm),
            checked: AtomicU64::new(auth.revision),
            grant,
            credential,
        }
    }

    /// False for a client without a token in a realm that nobody has set up.
    pub(crate) fn is_trusted(&self, auth: &AuthSettings) -> bool {
        !auth.enabled || auth.has_realm(&self.grant.realm) || self.has_token()
    }

    pub(crate) fn has_token(&self) -> bool {
        !matches!(self.credential, Credential::Key(_))
    }

    pub(crate) fn realm_was_removed(&self, auth: &AuthSettings) -> bool {
        auth.removal_count(&self.grant.realm) > self.removals
    }

    pub(crate) fn check(&self, auth: &AuthSettings) -> Result<()> {
        if matches!(self.credential, Credential::Jwt { expires: Some(at), .. } if expiry_now_ms() as f64 >= at * 1000.0)
        {
            return Err(Error::new(401, "The token has expired"));
        }
        if self.checked.load(Relaxed) >= auth.revision {
            return Ok(());
        }
        if self.realm_was_removed(auth) {
            return Err(Error::new(401, "The realm was removed or renamed"));
        }
        let Grant { realm, role } = &self.grant;
        let is_valid = match &self.credential {
            Credential::Token(hash) => auth
                .tokens
                .iter()
                .any(|token| token.token_hash == *hash && token.grant == self.grant),
            Credential::Jwt { secret, .. } => {
                let manager_key = auth
                    .realms
                    .get(realm)
                    .and_then(|realm| realm.manager_key.as_ref());
                [auth.jwt_secret.as_ref(), manager_key].contains(&Some(secret))
            }
            Credential::Key(key) => {
                !auth.enabled && realm == DEFAULT_REALM || auth.admit(realm, *role, key.as_deref()).is_ok()
            }
        };
        if !is_valid {
            return Err(Error::new(401, "Access was revoked"));
        }
        self.checked.fetch_max(auth.revision, Relaxed);
        Ok(())
    }
}
