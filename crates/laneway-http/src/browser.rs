//! Keeps web pages from using a visitor's browser to reach the node: cross-site request forgery and DNS
//! rebinding.

use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use url::{Host, Url};

use crate::error::ApiError;
use crate::names::values;

/// A web origin: scheme, host and port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Origin(Url);

impl Origin {
    /// Parses `https://app.example.com`. Returns `None` for other schemes, paths, credentials and wildcards.
    pub fn parse(text: &str) -> Option<Self> {
        let url = Url::parse(text).ok()?;
        let is_bare = url.as_str().trim_end_matches('/') == url.origin().ascii_serialization();
        (is_bare && matches!(url.scheme(), "http" | "https") && !text.contains('*')).then_some(Self(url))
    }
}

/// Checks a request that carries no credentials. Only browsers can be rejected.
pub(crate) fn check(headers: &HeaderMap, changes_state: bool, allowed: &[Origin]) -> Result<(), ApiError> {
    let text = |name| headers.get(name).map(text_of);
    let (origin, site) = (
        text(header::ORIGIN),
        values(headers, "sec-fetch-site").next().map(text_of),
    );
    // A browser's GET over plain HTTP has neither header. Every browser's user agent contains "Gecko",
    // whereas "Mozilla" would also match PowerShell, and `Sec-Fetch-Mode` Node's fetch.
    if origin.is_none()
        && site.is_none()
        && !text(header::USER_AGENT).is_some_and(|agent| agent.contains("Gecko"))
    {
        return Ok(());
    }
    let host = text(header::HOST).unwrap_or_default();
    let page = origin
        .or_else(|| text(header::REFERER))
        .and_then(|page| Url::parse(page).ok());
    if page.as_ref().is_some_and(|page| is_listed(page, allowed)) {
        return Ok(());
    }
    if !is_trusted_host(host, allowed) {
        return Err(ApiError::forbidden(
            "browser request for an unknown host name: add its origin to http.allowed_origins, or use an IP address",
        ));
    }
    let same_origin = match site {
        Some(site) => matches!(site, "same-origin" | "none"),
        None => page.is_some_and(|page| is_served_by(&page, host)),
    };
    // Following a link to a read-only route reveals nothing to the linking page.
    if same_origin || (!changes_state && origin.is_none()) {
        return Ok(());
    }
    Err(ApiError::forbidden(
        "cross-origin browser request: add the page's origin to http.allowed_origins",
    ))
}

fn text_of(value: &HeaderValue) -> &str {
    value.to_str().unwrap_or_default()
}

fn is_listed(page: &Url, allowed: &[Origin]) -> bool {
    allowed.iter().any(|Origin(url)| url.origin() == page.origin())
}

fn is_served_by(page: &Url, host: &str) -> bool {
    Url::parse(&format!("{}://{host}", page.scheme())).is_ok_and(|own| own.origin() == page.origin())
}

/// Whether an attacker's DNS server cannot have pointed this name here. `X-Forwarded-Host` proves nothing: a
/// page can set it.
fn is_trusted_host(host: &str, allowed: &[Origin]) -> bool {
    Url::parse(&format!("http://{host}")).is_ok_and(|url| match url.host() {
        Some(Host::Domain(name)) => {
            name.rsplit('.').next() == Some("localhost")
                || allowed.iter().any(|Origin(url)| url.domain() == Some(name))
        }
        address => address.is_some(),
    })
}

/// CORS for a request from an allowed origin.
pub(crate) struct Cors(HeaderValue);

impl Cors {
    pub(crate) fn of(request: &Request, allowed: &[Origin]) -> Option<Self> {
        let origin = request.headers().get(header::ORIGIN)?;
        is_listed(&Url::parse(origin.to_str().ok()?).ok()?, allowed).then(|| Self(origin.clone()))
    }

    /// The response to `request`, if it is a preflight.
    pub(crate) fn preflight(&self, request: &Request) -> Option<Response> {
        (request.method() == Method::OPTIONS).then(|| {
            let headers = [
                (header::ACCESS_CONTROL_ALLOW_METHODS, "*"),
                // The wildcard does not cover `Authorization`.
                (header::ACCESS_CONTROL_ALLOW_HEADERS, "authorization, *"),
                (header::ACCESS_CONTROL_MAX_AGE, "600"),
            ];
            let mut response = (StatusCode::NO_CONTENT, headers).into_response();
            self.allow(&mut response);
            response
        })
    }

    /// Lets the page read the response.
    pub(crate) fn allow(&self, response: &mut Response) {
        let headers = response.headers_mut();
        headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, self.0.clone());
        headers.insert(
            header::ACCESS_CONTROL_EXPOSE_HEADERS,
            HeaderValue::from_static("*"),
        );
        headers.append(header::VARY, HeaderValue::from_static("origin"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a read and a write pass with these `|`-separated headers.
    fn passes(headers: &str) -> [bool; 2] {
        let pairs = headers.split('|').map(|line| line.split_once(": ").unwrap());
        let headers: HeaderMap = pairs
            .map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()))
            .collect();
        let allowed = [Origin::parse("HTTPS://App.example:443/").unwrap()];
        [false, true].map(|changes_state| check(&headers, changes_state, &allowed).is_ok())
    }

    #[test]
    fn programs_proxies_and_trusted_pages_pass() {
        for headers in [
            "host: broker.example|user-agent: curl/8|x-forwarded-for: 192.0.2.1",
            "host: broker:6632|user-agent: node|sec-fetch-mode: cors",
            "host: broker|user-agent: Mozilla/5.0 (Windows NT 10.0) PowerShell/7.4",
            "host: localhost:6632|sec-fetch-site: none",
            "host: [::1]:6632|origin: http://[::1]:6632",
            "host: 192.0.2.1:6632|user-agent: like Gecko|referer: http://192.0.2.1:6632/console",
            "host: 127.0.0.1:6632|origin: https://proxy.example|sec-fetch-site: same-origin",
            "host: app.example|sec-fetch-site: same-origin",
            "host: broker|origin: https://app.example|sec-fetch-site: cross-site",
        ] {
            assert_eq!(passes(headers), [true, true], "{headers}");
        }
    }

    #[test]
    fn foreign_origins_and_hosts_are_rejected() {
        for headers in [
            "host: localhost:6632|origin: https://other.example",
            "host: localhost:6632|origin: http://localhost:3000",
            "host: localhost:6632|origin: http://app.example",
            "host: localhost:6632|origin: null|referer: https://app.example/",
            "host: other.example|origin: http://other.example|x-forwarded-host: localhost",
            "host: other.example|sec-fetch-site: same-origin",
            "host: localhost.other.example|user-agent: like Gecko",
        ] {
            assert_eq!(passes(headers), [false, false], "{headers}");
        }
    }

    #[test]
    fn links_and_images_change_nothing() {
        for headers in [
            "host: localhost|sec-fetch-site: same-site",
            "host: localhost|sec-fetch-site: cross-site",
            "host: 192.0.2.1|user-agent: like Gecko",
        ] {
            assert_eq!(passes(headers), [true, false], "{headers}");
        }
    }
}
