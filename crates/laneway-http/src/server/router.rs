//! Finds the route of a request in the tables of `laneway-wire`.
//!
//! Paths are matched before percent-decoding; handlers decode their segments ([`crate::names::Segments`]).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::{HeaderValue, Method};
use axum::response::Response;
use laneway_wire::Operation;

use super::guard::Permission;
use crate::error::ApiError;
use crate::gateway::Gateway;

/// Metric label of requests that match no route.
pub(super) const UNROUTED_LABEL: &str = "other";

/// Handlers share one boxed type, so the code around them is compiled once.
type Handler = fn(Gateway, Request) -> Pin<Box<dyn Future<Output = Result<Response, ApiError>> + Send>>;

#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) operation: &'static Operation,
    pub(crate) permission: Permission,
    /// The `verb` of metrics and log lines.
    pub(crate) label: &'static str,
    pub(super) handler: Handler,
}

/// Why a request has no route.
#[derive(Debug)]
pub(crate) enum Miss {
    Path,
    Method { allowed: HeaderValue },
}

macro_rules! bind {
    ($($method:ident $path:literal => $($handler:ident)::+, $permission:ident, $label:literal, $doc:expr;)*) => {
        [$(Route {
            operation: operation(stringify!($method), $path),
            permission: Permission::$permission,
            label: $label,
            handler: |gateway, request| Box::pin(crate::$($handler)::+(gateway, request)),
        }),*]
    };
}

static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let mut routes = Vec::new();
    routes.extend(laneway_wire::queen_routes!(bind));
    routes.extend(laneway_wire::controls_routes!(bind));
    routes.extend(laneway_wire::queues_routes!(bind));
    routes.extend(laneway_wire::inspect_routes!(bind));
    routes.extend(laneway_wire::admin_routes!(bind));
    routes.extend(laneway_wire::access_routes!(bind));
    routes
});

static BY_PATH: LazyLock<matchit::Router<Vec<&Route>>> = LazyLock::new(|| {
    let mut grouped: BTreeMap<String, Vec<&Route>> = BTreeMap::new();
    for route in ROUTES.iter() {
        for pattern in patterns(route.operation) {
            grouped.entry(pattern).or_default().push(route);
        }
    }
    let mut router = matchit::Router::new();
    for (pattern, routes) in grouped {
        router
            .insert(pattern, routes)
            .expect("the route tables have no conflicts");
    }
    router
});

/// All metric labels, with repeats.
pub(crate) fn labels() -> impl Iterator<Item = &'static str> {
    ROUTES
        .iter()
        .map(|route| route.label)
        .chain(crate::sqs::labels())
        .chain([UNROUTED_LABEL])
}

/// Finds the route. If it matches only without stray slashes, they are removed from the request's URI.
pub(crate) fn find(request: &mut Request) -> Result<&'static Route, Miss> {
    let routes = at(request.uri().path())
        .or_else(|| without_stray_slashes(request))
        .ok_or(Miss::Path)?;
    let method = if request.method() == Method::HEAD {
        "GET"
    } else {
        request.method().as_str()
    };
    let found = routes
        .iter()
        .find(|route| route.operation.method.eq_ignore_ascii_case(method));
    found.copied().ok_or_else(|| {
        let methods: Vec<&str> = routes.iter().map(|route| route.operation.method).collect();
        let allowed = methods.join(",").replace("get", "get,head").to_uppercase();
        Miss::Method {
            allowed: allowed.try_into().expect("method names are ASCII"),
        }
    })
}

fn at(path: &str) -> Option<&'static [&'static Route]> {
    BY_PATH.at(path).ok().map(|found| found.value.as_slice())
}

/// Removes as few slashes as it can, because an empty segment may be an empty name.
fn without_stray_slashes(request: &mut Request) -> Option<&'static [&'static Route]> {
    let path = request.uri().path().trim_start_matches('/');
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let collapsed = segments.join("/");
    let candidates = [path, path.strip_suffix('/').unwrap_or(path), &collapsed];
    let (routes, mut target) = candidates.iter().find_map(|path| {
        let path = format!("/{path}");
        Some((at(&path)?, path))
    })?;
    if let Some(query) = request.uri().query() {
        target = format!("{target}?{query}");
    }
    *request.uri_mut() = target.parse().ok()?;
    Some(routes)
}

fn operation(method: &str, path: &str) -> &'static Operation {
    laneway_wire::operations()
        .iter()
        .find(|operation| operation.method == method && operation.path == path)
        .expect("laneway-wire lists every route table")
}

/// A lane queue and its lanes may have the empty name, which needs patterns of its own.
fn patterns(operation: &Operation) -> Vec<String> {
    let mut patterns = vec![operation.path.to_owned()];
    if operation.path.contains("{queue}") {
        patterns.push(operation.path.replace("{queue}", ""));
        if operation.path.contains("{partition}") {
            patterns.extend(
                patterns
                    .clone()
                    .iter()
                    .map(|path| path.replace("{partition}", "")),
            );
        }
    }
    patterns.extend(operation.alias.map(str::to_owned));
    patterns
}

#[cfg(test)]
mod tests {
    use axum::body::Body;

    use super::*;

    fn routed(method: &str, target: &str) -> (&'static str, String) {
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .body(Body::empty())
            .unwrap();
        (
            find(&mut request).unwrap().operation.path,
            request.uri().to_string(),
        )
    }

    #[test]
    fn every_documented_operation_has_a_handler() {
        for operation in laneway_wire::operations() {
            let target = operation.path.replace(['{', '}'], "_");
            assert_eq!(
                routed(&operation.method.to_uppercase(), &target).0,
                operation.path
            );
        }
        assert_eq!(
            routed("DELETE", "/api/v1/consumer-groups/lagging").0,
            "/api/v1/consumer-groups/{group}"
        );
    }

    #[test]
    fn stray_slashes_are_removed_and_empty_names_kept() {
        for (given, meant) in [
            ("/health/", "/health"),
            ("//api/v1//dlq/?queue=a//b", "/api/v1/dlq?queue=a//b"),
            ("/api/v1/pop/queue/q/", "/api/v1/pop/queue/q"),
            ("/api/v1/resources/queues/", "/api/v1/resources/queues/"),
            ("//api/v1/pop/queue/", "/api/v1/pop/queue/"),
            (
                "/api/v1/pop/queue//partition/p/",
                "/api/v1/pop/queue//partition/p",
            ),
        ] {
            assert_eq!(routed("GET", given).1, meant);
        }
    }
}
