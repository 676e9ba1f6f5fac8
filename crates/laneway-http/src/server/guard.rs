//! Decides whether a request may reach its handler.

use axum::extract::Request;
use axum::http::Method;

use super::router::Route;
pub(crate) use crate::auth::Right as Permission;
use crate::auth::Sender;
use crate::error::ApiError;
use crate::gateway::Gateway;

/// Checks the route's permission and records the caller in the request's extensions.
pub(super) async fn admit(gateway: &Gateway, route: &Route, request: &mut Request) -> Result<(), ApiError> {
    // A browser never adds a bearer token by itself, so a token makes the origin check unnecessary.
    if let Some(auth) = &gateway.options.auth {
        if let Some(sender) = auth.check(request, route.permission)? {
            request.extensions_mut().insert(Sender(sender));
        }
    } else if is_of_foreign_page(request, route.label) {
        return Err(ApiError::forbidden(
            "a page of another site asked a browser for this; nothing was done",
        ));
    }
    Ok(())
}

/// Whether a browser sends it on behalf of a page that has nothing to do with this broker, and it would change something. The page cannot
/// read the answer, but any page could so empty the queues of a broker on its visitor's machine. Browsers say so at loopback addresses and
/// over HTTPS only.
fn is_of_foreign_page(request: &Request, verb: &str) -> bool {
    let site = request.headers().get("sec-fetch-site");
    let only_reads = matches!(*request.method(), Method::GET | Method::HEAD) && verb != "pop";
    site.is_some_and(|site| site == "cross-site") && !only_reads
}
