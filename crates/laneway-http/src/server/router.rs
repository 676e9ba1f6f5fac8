//! Finds a request's route in the tables of `laneway-wire`. It uses axum's path matcher without the services
//! around it, which cost about 4,000 instructions a request.
//!
//! Paths are matched before percent-decoding; handlers decode their segments ([`crate::names::Segments`]).

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::LazyLock;

use axum::extract::Request;
use axum::http::{HeaderValue, Method, Uri};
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
    pub(super) may_be_partial: bool,
    pub(super) handler: Handler,
}

macro_rules! bind {
    ($($method:ident $path:literal => $($handler:ident)::+, $permission:ident, $label:literal, $doc:expr;)*) => {
        [$(Route {
            operation: operation(stringify!($method), $path),
            permission: Permission::$permission,
            label: $label,
            may_be_partial: operation(stringify!($method), $path).may_be_partial(),
            handler: |gateway, request| Box::pin(crate::$($handler)::+(gateway, request)),
        }),*]
    };
}

static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let mut routes = Vec::new();
    routes.extend(laneway_wire::queen_routes!(bind));
    routes.extend(laneway_wire::controls_routes!(bind));
    routes.extend(laneway_wire::state_routes!(bind));
    routes.extend(laneway_wire::queues_routes!(bind));
    routes.extend(laneway_wire::schedules_routes!(bind));
    routes.extend(laneway_wire::topics_routes!(bind));
    routes.extend(laneway_wire::workflows_routes!(bind));
    routes.extend(laneway_wire::inspect_routes!(bind));
    routes.extend(laneway_wire::stuck_routes!(bind));
    routes.extend(laneway_wire::admin_routes!(bind));
    routes.extend(laneway_wire::access_routes!(bind));
    routes
});

/// The routes of one path, in the order of the tables.
pub(super) struct Endpoint(Vec<(Method, &'static Route)>);

impl Endpoint {
    /// `HEAD` is served as `GET`, and hyper leaves out the body.
    pub(super) fn route(&self, method: &Method) -> Option<&'static Route> {
        let method = if method == Method::HEAD {
            &Method::GET
        } else {
            method
        };
        let found = self.0.iter().find(|(own, _)| own == method);
        found.map(|(_, route)| *route)
    }

    /// The value of the `Allow` header.
    pub(super) fn allowed(&self) -> HeaderValue {
        let names = self.0.iter().map(|(method, _)| match *method {
            Method::GET => "GET,HEAD",
            _ => method.as_str(),
        });
        HeaderValue::try_from(Vec::from_iter(names).join(",")).expect("methods are ASCII")
    }
}

static ENDPOINTS: LazyLock<matchit::Router<Endpoint>> = LazyLock::new(|| {
    let mut by_path: BTreeMap<String, Endpoint> = BTreeMap::new();
    for route in ROUTES.iter() {
        let method: Method = route.operation.method.to_uppercase().parse().expect("a method");
        for pattern in patterns(route.operation) {
            let endpoint = by_path.entry(pattern).or_insert(Endpoint(Vec::new()));
            assert!(endpoint.route(&method).is_none(), "two routes overlap");
            endpoint.0.push((method.clone(), route));
        }
    }
    let mut endpoints = matchit::Router::new();
    for (pattern, endpoint) in by_path {
        endpoints
            .insert(pattern, endpoint)
            .expect("no two paths conflict");
    }
    endpoints
});

/// All metric labels, with repeats.
pub(crate) fn labels() -> impl Iterator<Item = &'static str> {
    ROUTES
        .iter()
        .map(|route| route.label)
        .chain(crate::aws::labels())
        .chain([UNROUTED_LABEL])
}

pub(super) fn find(path: &str) -> Option<&'static Endpoint> {
    Some(ENDPOINTS.at(path).ok()?.value)
}

/// Removes as few slashes as it can first, because an empty segment may be an empty name.
pub(super) fn without_stray_slashes(uri: &Uri) -> Vec<Uri> {
    let path = uri.path().trim_start_matches('/');
    let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
    let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
    let mut targets: Vec<Uri> = [path, path.strip_suffix('/').unwrap_or(path), &segments.join("/")]
        .iter()
        .filter_map(|path| format!("/{path}{query}").parse().ok())
        .filter(|target: &Uri| target.path() != uri.path())
        .collect();
    targets.dedup();
    targets
}

fn operation(method: &str, path: &str) -> &'static Operation {
    laneway_wire::operations()
        .iter()
        .find(|operation| operation.method == method && operation.path == path)
        .expect("laneway-wire lists every route table")
}

/// A lane queue and its lanes may have the empty name, which needs patterns of its own.
fn patterns(operation: &Operation) -> Vec<String> {
    // The key of an entry or a timer may contain slashes.
    if let Some(start) = operation
        .path
        .strip_suffix("}/{name}")
        .filter(|start| start.starts_with("/api/v1/"))
    {
        return vec![format!("{start}}}/{{*name}}")];
    }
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
    use super::*;

    #[test]
    fn every_documented_operation_has_a_handler() {
        assert_eq!(find("/livez").unwrap().allowed(), "GET,HEAD");
        for operation in laneway_wire::operations() {
            let is_bound = |route: &Route| std::ptr::eq(route.operation, operation);
            assert!(ROUTES.iter().any(is_bound), "{}", operation.path);
        }
    }

    #[test]
    fn fewest_slashes_are_removed_first() {
        let check = |given: &str, expected: &[&str]| {
            assert_eq!(without_stray_slashes(&given.parse().unwrap()), expected);
        };
        check("/health", &[]);
        check("/health/", &["/health"]);
        check(
            "//a//b/?q=a//b",
            &["/a//b/?q=a//b", "/a//b?q=a//b", "/a/b?q=a//b"],
        );
    }
}
