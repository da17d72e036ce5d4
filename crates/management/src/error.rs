//! Errors, in the form that RabbitMQ's tools parse.

use axum::Json;
use axum::http::header::WWW_AUTHENTICATE;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use mortarmq_calls::Failure;
use serde_json::json;

pub(crate) struct Error {
    status: StatusCode,
    error: &'static str,
    reason: String,
}

impl Error {
    pub(crate) fn new(status: StatusCode, error: &'static str, reason: impl Into<String>) -> Self {
        Self { status, error, reason: reason.into() }
    }

    pub(crate) fn bad_request(error: &'static str, reason: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, error, reason)
    }

    pub(crate) fn not_found() -> Self {
        Self::new(StatusCode::NOT_FOUND, "Object Not Found", "Not Found")
    }

    pub(crate) fn unavailable(reason: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "service_unavailable", reason)
    }

    /// The error for any other route or method. `subject` is the first segment after `/api`.
    pub(crate) fn unsupported(status: StatusCode, subject: &str) -> Self {
        let instead = match subject {
            "queues" => "use `mortarmq topics`, `mortarmq groups` and `mortarmq peek`, or an AMQP client",
            "exchanges" | "bindings" => "use `mortarmq exchanges`, or an AMQP client",
            "vhosts" => "a vhost is a prefix of names, and exists for every user that has a grant in it",
            "connections" | "channels" | "consumers" => "use `mortarmq connections`",
            "users" | "permissions" | "topic-permissions" | "whoami" => "use `mortarmq users`",
            "policies" | "operator-policies" => "set the settings of each topic, with `mortarmq topics set`",
            "definitions" => "use `mortarmq topology import` and `mortarmq topology export`",
            "health" | "healthchecks" | "aliveness-test" => "use /readyz of the HTTP API, or `mortarmq doctor`",
            "nodes" | "cluster-name" => "use `mortarmq members list`",
            _ => "use the console, the command line or the HTTP API of MortarMQ",
        };
        let reason =
            format!("MortarMQ only reads the overview, nodes, vhosts, queues, exchanges and bindings here; {instead}");
        Self::new(status, "not_supported", reason)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        match mortarmq_http::status(failure.code, failure.outcome) {
            StatusCode::NOT_FOUND => Self::not_found(),
            status @ (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) => {
                Self::new(status, "not_authorized", failure.message)
            }
            status if failure.is_temporary() => Self::new(status, "service_unavailable", failure.message),
            status => Self::new(status, "bad_request", failure.message),
        }
    }
}

impl IntoResponse for Error {
    fn into_response(self) -> Response {
        let mut response = (self.status, Json(json!({"error": self.error, "reason": self.reason}))).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            // Some clients send their credentials only after a challenge.
            response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"MortarMQ\""));
        }
        response
    }
}
