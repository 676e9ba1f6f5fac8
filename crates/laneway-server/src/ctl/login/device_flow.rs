//! OpenID Connect's discovery and the device authorization grant (RFC 8628), as a public client.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use laneway_client::normalize_pem;
use laneway_client::wire::sign_in::SignInSettings;
use oauth2::basic::{
    BasicErrorResponse, BasicRevocationErrorResponse, BasicTokenIntrospectionResponse, BasicTokenType,
};
use oauth2::{
    ClientId, DeviceAuthorizationUrl, ExtraTokenFields, Scope, StandardDeviceAuthorizationResponse,
    StandardRevocableToken, StandardTokenResponse, TokenUrl,
};
use reqwest::{Certificate, redirect};
use serde::{Deserialize, Serialize};

use crate::ctl::terminal::note;
use crate::key_set::discovery_url;

/// The usual client of `oauth2`, whose token response also has an ID token.
type Client = oauth2::Client<
    BasicErrorResponse,
    StandardTokenResponse<IdToken, BasicTokenType>,
    BasicTokenIntrospectionResponse,
    StandardRevocableToken,
    BasicRevocationErrorResponse,
>;

#[derive(Debug, Deserialize, Serialize)]
struct IdToken {
    id_token: Option<String>,
}

impl ExtraTokenFields for IdToken {}

#[derive(Deserialize)]
struct Metadata {
    issuer: String,
    token_endpoint: TokenUrl,
    device_authorization_endpoint: Option<DeviceAuthorizationUrl>,
}

/// Tells the person where to approve, and returns the ID token once they have. Trusts the CAs in `ca_file`
/// beside the system's.
pub(super) async fn id_token(
    settings: SignInSettings,
    ca_file: Option<&Path>,
    wait: Duration,
) -> Result<String> {
    let issuer = &settings.issuer;
    let http = http_client(issuer, ca_file, wait)?;
    let metadata = discover(&http, issuer)
        .await
        .with_context(|| format!("cannot discover the identity provider {issuer}"))?;
    let endpoint = metadata.device_authorization_endpoint;
    let endpoint = endpoint.context("the provider does not offer the device flow: use an API key")?;
    let client = Client::new(ClientId::new(settings.client_id))
        .set_device_authorization_url(endpoint)
        .set_token_uri(metadata.token_endpoint);

    let request = client
        .exchange_device_code()
        .add_scope(Scope::new(settings.scope));
    let device: StandardDeviceAuthorizationResponse = request
        .request_async(&http)
        .await
        .context("cannot start the device flow")?;
    let complete = device
        .verification_uri_complete()
        .map(|link| link.secret().as_str());
    let link = complete.unwrap_or_else(|| device.verification_uri().as_str());
    note(&format!(
        "Open {link} and confirm the code {}",
        device.user_code().secret()
    ));

    let poll = client.exchange_device_access_token(&device);
    let tokens = poll.request_async(&http, tokio::time::sleep, None).await;
    let tokens = tokens.context("the sign-in was not approved: log in again")?;
    let token = tokens.extra_fields().id_token.clone();
    token.context("the provider sent no ID token: the node's jwt_scopes must include openid")
}

fn http_client(issuer: &str, ca_file: Option<&Path>, wait: Duration) -> Result<reqwest::Client> {
    let mut builder = reqwest::Client::builder()
        .https_only(!issuer.starts_with("http://"))
        .redirect(redirect::Policy::none())
        .timeout(wait);
    if let Some(path) = ca_file {
        for root in Certificate::from_pem_bundle(normalize_pem(&fs::read(path)?).as_bytes())? {
            builder = builder.add_root_certificate(root);
        }
    }
    Ok(builder.build()?)
}

async fn discover(http: &reqwest::Client, issuer: &str) -> Result<Metadata> {
    let url = discovery_url(issuer);
    let metadata: Metadata = http.get(url).send().await?.error_for_status()?.json().await?;
    ensure!(
        metadata.issuer == issuer,
        "the provider calls itself {}, but the node's jwt_issuer is {issuer}",
        metadata.issuer
    );
    Ok(metadata)
}
