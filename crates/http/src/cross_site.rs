//! Protection against cross-site request forgery (CSRF).
//!
//! It relies on the CORS preflight: a browser sends no cross-origin JSON without one, and this server never approves it. A POST,
//! PUT or PATCH therefore proves that it is no forgery with a JSON or octet-stream content type, or with a custom header.
//! A GET needs no preflight, so one that changes state is judged by the headers with which browsers mark it.

use axum::http::header::{CONTENT_TYPE, HOST, ORIGIN, REFERER};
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

/// Whether a browser sends the request ahead of time, so that nobody may ever see the response.
#[must_use]
pub fn is_prefetch(headers: &HeaderMap) -> bool {
    let has_legacy_mark = |name| headers.get(name).is_some_and(|value| value == "prefetch" || value == "preview");
    headers.contains_key("sec-purpose") || ["purpose", "x-purpose", "x-moz"].into_iter().any(has_legacy_mark)
}

/// Whether the headers show that a web page of any origin caused the request.
#[must_use]
pub fn is_from_page(headers: &HeaderMap) -> bool {
    headers.get(FETCH_SITE).is_some_and(|site| site != "none")
        || headers.contains_key(ORIGIN)
        || headers.contains_key(REFERER)
}

/// Whether the headers show that a page of another origin caused the request, without a preflight.
pub(crate) fn is_cross_site(headers: &HeaderMap) -> bool {
    if names_its_client(headers) {
        return false;
    }
    if let Some(site) = headers.get(FETCH_SITE) {
        return site != "none" && site != "same-origin";
    }

    // Browsers send that header only to HTTPS and loopback addresses.
    let Some(page) = headers.get(ORIGIN).or_else(|| headers.get(REFERER)) else { return false };
    let page_host = page.as_bytes().split(|byte| *byte == b'/').nth(2);
    page_host.zip(headers.get(HOST)).is_none_or(|(page_host, host)| !page_host.eq_ignore_ascii_case(host.as_bytes()))
}

fn shows_a_browser(headers: &HeaderMap, kind: &str) -> bool {
    let is_form =
        kind.starts_with("text/") || kind == "application/x-www-form-urlencoded" || kind == "multipart/form-data";
    is_form || is_from_page(headers)
}

/// The content type without its parameters, in lower case.
fn media_type(headers: &HeaderMap) -> String {
    let text = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

const FETCH_SITE: &str = "sec-fetch-site";
