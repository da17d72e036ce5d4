//! Serves the page at `/`, and everything that it loads under `/console/`.

use axum::Router;
use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::{files, runbooks};

/// Builds the console's routes. They need no credentials.
pub fn router() -> Router {
    Router::new()
        .route("/", get(async || respond(HTML, Some(files::PAGE))))
        .route("/console/runbooks/{name}", get(async |Path(name): Path<String>| respond(HTML, runbooks::page(&name))))
        .route("/console/{*path}", get(async |Path(path): Path<String>| respond(media_type(&path), files::find(&path))))
}

fn respond(media_type: &'static str, body: Option<impl IntoResponse>) -> Response {
    let Some(body) = body else { return (StatusCode::NOT_FOUND, "404 page not found\n").into_response() };
    let headers = [
        (CONTENT_TYPE, media_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        // After an upgrade, a browser must not mix the modules of two versions.
        (CACHE_CONTROL, "no-cache"),
    ];
    (headers, body).into_response()
}

fn media_type(path: &str) -> &'static str {
    match path.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}

const HTML: &str = "text/html; charset=utf-8";
/// Allows only this node's files and API. With Trusted Types required and no policy allowed, the browser refuses to parse any
/// string as HTML, so a message cannot become markup even through a bug.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";
