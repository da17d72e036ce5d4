//! Protection against cross-site request forgery (CSRF).
//!
//! It relies on the CORS preflight: a browser sends no cross-origin JSON without one, and this server never approves it. A POST,
//! PUT or PATCH therefore proves that it is no forgery with a JSON or octet-stream content type, or with a custom header.

use axum::http::header::{CONTENT_TYPE, ORIGIN, REFERER};
use axum::http::{HeaderMap, Method};

/// The requests that must prove that they are no forgery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum CrossSiteGuard {
    /// All of them.
    Strict,
    /// Those with a body, and those whose headers show a browser.
    Standard,
    /// Only those whose headers show a browser.
    Browser,
}

impl CrossSiteGuard {
    pub(crate) fn rejects(self, method: &Method, headers: &HeaderMap, has_body: bool) -> bool {
        if !matches!(*method, Method::POST | Method::PUT | Method::PATCH) || names_its_client(headers) {
            return false;
        }
        let kind = media_type(headers);
        let needs_proof =
            self == Self::Strict || (self == Self::Standard && has_body) || shows_a_browser(headers, &kind);
        needs_proof && !matches!(kind.as_str(), "application/json" | "application/octet-stream")
    }
}

/// Whether the request has the custom header, which a cross-site page cannot add without a preflight.
pub(crate) fn names_its_client(headers: &HeaderMap) -> bool {
    headers.get("x-narad-client").is_some_and(|name| !name.is_empty())
}

fn shows_a_browser(headers: &HeaderMap, kind: &str) -> bool {
    let site = headers.get("sec-fetch-site").is_some_and(|site| site != "none");
    let is_form =
        kind.starts_with("text/") || kind == "application/x-www-form-urlencoded" || kind == "multipart/form-data";
    site || is_form || headers.contains_key(ORIGIN) || headers.contains_key(REFERER)
}

/// The content type without its parameters, in lower case.
fn media_type(headers: &HeaderMap) -> String {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}
