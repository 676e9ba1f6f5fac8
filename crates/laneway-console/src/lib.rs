//! The web console: a static page whose script fetches views, which are rendered here from the public HTTP
//! API.
//!
//! **Invariants.** The crate depends on no other Laneway crate, so a view shows only what the API gives its
//! user. Rendering only reads; the browser sends changes straight to the API. Templates escape every value.

mod api;
mod celery;
mod chart;
mod files;
mod format;
mod view;

use std::borrow::Cow;

pub use api::ApiResponse;
pub use view::{RenderError, View};

/// Allows the console's own files, and no inline script or style.
pub const CONTENT_SECURITY_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// The content type of a view.
pub const HTML: &str = "text/html; charset=utf-8";

/// What a view requests to learn the faults and the clock's offset of `laneway dev`. It is no route.
pub const DEV_SETTINGS: &str = "dev";

#[derive(Debug)]
pub enum Resource {
    File {
        content_type: &'static str,
        text: Cow<'static, str>,
    },
    View(View),
}

/// Finds the resource at a path below `/console/`.
pub fn find(path: &str) -> Option<Resource> {
    if let Some(name) = path.strip_prefix("views/") {
        return View::named(name).map(Resource::View);
    }
    let (path, content_type) = match path.rsplit_once('.') {
        Some((_, "css")) => (path, "text/css; charset=utf-8"),
        Some((_, "mjs")) => (path, "text/javascript; charset=utf-8"),
        Some((_, "svg")) => (path, "image/svg+xml"),
        _ => View::named(path).map(|_| ("assets/index.html", HTML))?,
    };
    Some(Resource::File {
        content_type,
        text: files::read(path)?,
    })
}
