//! Decides whether a request may reach its handler.

use axum::extract::Request;
use axum::http::{HeaderMap, header};

use super::router::Route;
use crate::auth::Sender;
use crate::browser;
use crate::error::ApiError;
use crate::gateway::Gateway;

/// Checks the route's permission and records the caller in the request's extensions.
pub(super) async fn admit(gateway: &Gateway, route: &Route, request: &mut Request) -> Result<(), ApiError> {
    if route.permission == Permission::Public {
        return Ok(());
    }
    // A browser never adds a bearer token by itself, so a token makes the origin check unnecessary.
    let Some(auth) = &gateway.options.auth else {
        let changes_state = route.operation.method != "get" || route.label == "pop";
        return browser::check(
            request.headers(),
            changes_state,
            &gateway.settings.allowed_origins,
        );
    };
    let token = bearer_token(request.headers())?;
    let claims = auth.verify(token).await?;
    let roles: Vec<&str> = claims.roles.iter().map(String::as_str).collect();
    if !roles.iter().any(|role| route.permission.is_given_to(role)) {
        return Err(ApiError::insufficient(route.permission.name(), &roles));
    }
    if let Some(subject) = claims.subject {
        request.extensions_mut().insert(Sender(subject));
    }
    Ok(())
}

fn bearer_token(headers: &HeaderMap) -> Result<&str, ApiError> {
    let value = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok());
    match value.and_then(|value| value.split_once(' ')) {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => Ok(token.trim()),
        _ => Err(ApiError::unauthenticated(
            "send the header Authorization: Bearer <token>",
        )),
    }
}

/// What a route needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    Public,
    Read,
    Write,
    ReadAndWrite,
    Admin,
}

impl Permission {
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
