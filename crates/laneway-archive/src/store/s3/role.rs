//! Temporary credentials of a role, by web identity or EKS Pod Identity.
//!
//! Only variables name the server that issues them. There is no default address, and no metadata service is
//! asked.

use std::fmt;
use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_credential_types::Credentials;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use reqwest::{Client, StatusCode, Url};
use serde::Deserialize;
use tokio::sync::Mutex;

use super::credentials::variable;
use super::{blocking, client, exchange, host_of, is_loopback, xml};
use crate::error::Error;
use crate::settings::{ArchiveSettings, read_text};

const ROLE_ARN: &str = "AWS_ROLE_ARN";
const WEB_TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
const STS_URL: &str = "AWS_ENDPOINT_URL_STS";
const AGENT_URL: &str = "AWS_CONTAINER_CREDENTIALS_FULL_URI";
const AGENT_TOKEN_FILE: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";

/// Where Pod Identity's agent listens on each machine. Besides loopback, only these get a token without TLS.
const AGENT_HOSTS: [&str; 2] = ["169.254.170.23", "fd00:ec2::23"];

const RENEW_AFTER_MIN: Duration = Duration::from_secs(1);

/// Fetches a role's credentials, and renews them when half of their time has passed.
pub(super) struct Role {
    client: Client,
    url: Url,
    protocol: Protocol,
    /// Kubernetes replaces this file, so it is read each time.
    token_file: PathBuf,
    lease: Mutex<Option<Lease>>,
}

enum Protocol {
    WebIdentity { role_arn: String, session_name: String },
    PodIdentity,
}

/// The outcome of the last request. The times are the wall clock's, which also runs while a machine is
/// suspended.
struct Lease {
    credentials: Result<Credentials, String>,
    expires_at: SystemTime,
    renew_at: SystemTime,
}

/// What the issuer responds with.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Session {
    pub(super) access_key_id: String,
    pub(super) secret_access_key: String,
    pub(super) token: String,
    pub(super) expiration: String,
}

impl Role {
    /// `None` if no variable names a role.
    pub(super) fn from_variables(settings: &ArchiveSettings) -> Result<Option<Self>, Error> {
        let needs = |given: &str, missing: &str| Error::Settings(format!("{given} also needs {missing}"));
        let (protocol, url, token_file) = if let Some(token_file) = variable(WEB_TOKEN_FILE) {
            let url = variable(STS_URL).or_else(|| variable("AWS_ENDPOINT_URL"));
            let example = format!("{STS_URL}, such as https://sts.eu-west-1.amazonaws.com");
            let protocol = Protocol::WebIdentity {
                role_arn: variable(ROLE_ARN).ok_or_else(|| needs(WEB_TOKEN_FILE, ROLE_ARN))?,
                session_name: variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "laneway".to_owned()),
            };
            (
                protocol,
                url.ok_or_else(|| needs(WEB_TOKEN_FILE, &example))?,
                token_file,
            )
        } else if let Some(url) = variable(AGENT_URL) {
            let token_file = variable(AGENT_TOKEN_FILE).ok_or_else(|| needs(AGENT_URL, AGENT_TOKEN_FILE))?;
            (Protocol::PodIdentity, url, token_file)
        } else {
            return Ok(None);
        };
        let (url_variable, token_variable) = protocol.variables();
        let invalid = |why: &str| Error::Settings(format!("{url_variable} must be {why}"));
        ArchiveSettings::check_endpoint(&url).map_err(invalid)?;
        let url = Url::parse(&url).map_err(|_| invalid("a URL"))?;
        let is_local = is_loopback(&url) || AGENT_HOSTS.contains(&host_of(&url));
        if url.scheme() != "https" && !is_local {
            return Err(invalid("an https:// URL, or on this machine"));
        }
        read_text(token_variable, token_file.as_ref())?;
        Ok(Some(Self {
            client: client(settings, is_local)?,
            url,
            protocol,
            token_file: token_file.into(),
            lease: Mutex::new(None),
        }))
    }

    /// Concurrent callers share one request. If a renewal fails, the old credentials serve until they expire.
    pub(super) async fn credentials(&self) -> Result<Credentials, String> {
        let mut lease = self.lease.lock().await;
        if let Some(lease) = lease.as_ref().filter(|lease| SystemTime::now() < lease.renew_at) {
            return lease.credentials.clone();
        }
        let fetched = self.fetch().await;
        let now = SystemTime::now();
        let (credentials, expires_at) = match (fetched, lease.take().filter(|old| now < old.expires_at)) {
            (Ok((credentials, expires_at)), _) => (Ok(credentials), expires_at),
            (Err(error), Some(old)) => {
                tracing::warn!(error, "cannot renew the archive's credentials");
                (old.credentials, old.expires_at)
            }
            (Err(error), None) => {
                let (issuer, _) = self.protocol.variables();
                (
                    Err(format!(
                        "cannot get the role's credentials from {issuer}: {error}"
                    )),
                    now,
                )
            }
        };
        let left = expires_at.duration_since(now).unwrap_or_default();
        *lease = Some(Lease {
            credentials: credentials.clone(),
            expires_at,
            renew_at: now + (left / 2).max(RENEW_AFTER_MIN),
        });
        credentials
    }

    /// Returns the credentials, and when they expire.
    async fn fetch(&self) -> Result<(Credentials, SystemTime), String> {
        let (file, (_, token_variable)) = (self.token_file.clone(), self.protocol.variables());
        let token = blocking(move || read_text(token_variable, &file)).await?;
        let token = token.map_err(|error| error.to_string())?;
        let request = match &self.protocol {
            Protocol::WebIdentity {
                role_arn,
                session_name,
            } => self.client.post(self.url.clone()).form(&[
                ("Action", "AssumeRoleWithWebIdentity"),
                ("Version", "2011-06-15"),
                ("RoleArn", role_arn.as_str()),
                ("RoleSessionName", session_name.as_str()),
                ("WebIdentityToken", token.trim()),
            ]),
            Protocol::PodIdentity => {
                let mut token =
                    HeaderValue::from_str(token.trim()).map_err(|_| "the token is not one line")?;
                token.set_sensitive(true);
                self.client.get(self.url.clone()).header(AUTHORIZATION, token)
            }
        };
        let response = exchange(request, Duration::ZERO).await?;
        if response.status != StatusCode::OK {
            // The server's message may quote the token.
            let code = xml::error_code(&response.body).unwrap_or_default();
            let status = format!("{} {code}", response.status.as_u16());
            return Err(format!("it responded with {}", status.trim_end()));
        }
        let session = match self.protocol {
            Protocol::WebIdentity { .. } => xml::session(&response.body),
            Protocol::PodIdentity => serde_json::from_slice(&response.body).ok(),
        };
        let session = session.ok_or("the response holds no credentials")?;
        let expires_ms = (session.expiration.parse::<jiff::Timestamp>().ok())
            .and_then(|time| u64::try_from(time.as_millisecond()).ok())
            .ok_or("the credentials have no valid expiration")?;
        let (id, secret) = (session.access_key_id, session.secret_access_key);
        let credentials = Credentials::new(id, secret, Some(session.token), None, "laneway");
        Ok((credentials, UNIX_EPOCH + Duration::from_millis(expires_ms)))
    }
}

impl Protocol {
    /// The variables that name the issuer and the token's file.
    fn variables(&self) -> (&'static str, &'static str) {
        match self {
            Self::WebIdentity { .. } => (STS_URL, WEB_TOKEN_FILE),
            Self::PodIdentity => (AGENT_URL, AGENT_TOKEN_FILE),
        }
    }
}

/// Leaves out the credentials.
impl fmt::Debug for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Role")
            .field("url", &self.url)
            .finish_non_exhaustive()
    }
}
