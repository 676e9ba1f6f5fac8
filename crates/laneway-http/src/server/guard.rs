//! Decides whether a request may reach its handler.

use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::{HeaderMap, header};
pub(crate) use laneway_node::access::Permission;
use laneway_node::access::{API_KEY_PREFIX, Principal};

use super::router::Route;
use super::scope;
use crate::browser;
use crate::error::ApiError;
use crate::gateway::Gateway;

static ANONYMOUS: LazyLock<Principal> = LazyLock::new(Principal::anonymous);

/// Authenticates and authorizes the caller, and adds its [`Principal`] to the request's extensions.
pub(super) async fn admit(gateway: &Gateway, route: &Route, request: &mut Request) -> Result<(), ApiError> {
    let permission = match route.operation.path {
        // It names the queues of every project.
        "/metrics/detailed" if gateway.settings.api_keys => Permission::Monitor,
        _ => route.permission,
    };
    let caller = if permission == Permission::Public {
        ANONYMOUS.clone()
    } else if gateway.requires_credentials() {
        // A browser never adds a bearer token by itself, so the origin needs no check.
        let token = bearer_token(request.headers())?;
        let caller = authenticate(gateway, token).await?;
        caller.check(permission)?;
        let uri = request.uri();
        Box::pin(scope::check_route(gateway, &caller, route, uri)).await?;
        caller
    } else {
        let changes_state = route.operation.method != "get" || permission == Permission::Receive;
        browser::check(
            request.headers(),
            changes_state,
            &gateway.settings.allowed_origins,
        )?;
        ANONYMOUS.clone()
    };
    request.extensions_mut().insert(caller);
    Ok(())
}

async fn authenticate(gateway: &Gateway, token: &str) -> Result<Principal, ApiError> {
    match &gateway.options.auth {
        Some(jwt) if !(gateway.settings.api_keys && token.starts_with(API_KEY_PREFIX)) => {
            let claims = Box::pin(jwt.verify(token)).await?;
            Ok(Principal::from_jwt(claims.subject, claims.roles))
        }
        _ => {
            // Boxed, so that the call to the catalog does not enlarge every request's future.
            let caller = Box::pin(gateway.node.access().authenticate(token)).await?;
            caller.ok_or_else(|| ApiError::unauthenticated("the API key is invalid or revoked"))
        }
    }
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
