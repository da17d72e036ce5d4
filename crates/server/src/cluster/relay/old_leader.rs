//! Turns the errors with which a leader of release 0.1.0 rejects newer features into `UPGRADE_REQUIRED`.
//!
//! That release no longer changes, so its texts can be matched. Checking requests instead would mean parsing all proxied input
//! before it is authenticated, and a follower that lags cannot tell which version is in force.

use std::io;

use axum::body::{Body, to_bytes};
use axum::http::Method;
use axum::response::Response;
use bytes::BytesMut;
use mortarmq_admin_api::ErrorBody;
use mortarmq_node::upgrade_required;
use mortarmq_wire::ops::ErrorAnswer;
use mortarmq_wire::{ErrorCode, Op, Split, split_frame};

/// Translates the frame that starts at `offset`, if it is complete and such an error.
pub(super) fn translate_frame(buffer: &mut BytesMut, offset: usize) {
    let Ok(Split::Frame { op, payload, consumed }) = split_frame(&buffer[offset..]) else { return };
    if op != Op::Err.number() {
        return;
    }

    let Ok(error) = ErrorAnswer::decode(payload) else { return };
    let request_op = error.request_op;
    let is_new_feature = match (error.known_code(), Op::from_number(request_op)) {
        (Some(ErrorCode::UnknownOp), Some(Op::Transaction | Op::ControlAck)) => true,
        (Some(ErrorCode::InvalidTopic), Some(Op::Subscribe)) => error.message.starts_with(NO_EXCLUSIVE_GROUPS),
        _ => false,
    };
    if !is_new_feature {
        return;
    }

    let position = error.position;
    let failure = upgrade_required(2, 1);
    let rest = buffer.split_off(offset + consumed);
    buffer.truncate(offset);
    ErrorAnswer { position, ..ErrorAnswer::new(failure.code, request_op, failure.message.as_bytes()) }.encode(buffer);
    buffer.extend_from_slice(&rest);
}

/// Translates the response to an HTTP request, if it is such an error.
pub(super) async fn translate_response(method: &Method, path: &str, response: Response) -> io::Result<Response> {
    let status = response.status().as_u16();
    if !matches!(status, 400 | 404 | 405 | 501) {
        return Ok(response);
    }

    let (parts, body) = response.into_parts();
    let body = to_bytes(body, ERROR_BYTES_MAX).await.map_err(io::Error::other)?;
    let error = serde_json::from_slice::<ErrorBody>(&body).ok();

    let segments: Vec<&str> = path.strip_prefix("/v1/").unwrap_or_default().split('/').collect();
    let is_new_feature = match (method.as_str(), segments.as_slice()) {
        ("PATCH", ["topics", _]) => error.is_some_and(|body| {
            NEW_TOPIC_FIELDS.iter().any(|field| body.error.contains(&format!("unknown setting {field:?}")))
        }),
        // A route that was reserved returns 501, and an unknown one plain text.
        (method, segments) => is_new_route(method, segments) && (status == 501 || error.is_none()),
    };

    if is_new_feature {
        return Ok(mortarmq_http::refused(upgrade_required(2, 1)));
    }
    Ok(Response::from_parts(parts, Body::from(body)))
}

fn is_new_route(method: &str, segments: &[&str]) -> bool {
    match segments {
        ["summary"] | ["cluster", "moves"] | ["backups", _, "data"] | ["topics", _, "dlq", "progress"] => {
            method == "GET"
        }
        ["backups"] | ["cluster", "members"] | ["cluster", "members", _, "forget"] => method == "POST",
        ["backups", _] | ["topics", _, "children", _] => method == "DELETE",
        ["cluster", "members", _] => method == "PATCH",
        ["cluster", "members", _, "decommission"] => matches!(method, "POST" | "DELETE"),
        ["topics", _, "children"] => matches!(method, "GET" | "POST"),
        _ => false,
    }
}

const NO_EXCLUSIVE_GROUPS: &[u8] = b"type exclusive is not in this version";
const NEW_TOPIC_FIELDS: [&str; 4] =
    ["schema", "schema_base_version", "max_in_flight_per_partition", "max_acked_ahead_per_partition"];
/// An error may quote its request, with escapes.
const ERROR_BYTES_MAX: usize = 16 << 20;

#[cfg(test)]
mod tests {
    use mortarmq_wire::ops::PingOk;

    use super::*;
    use crate::cluster::relay::leases::LeaseCheck;

    fn frames(code: ErrorCode, op: Op, text: &str) -> BytesMut {
        let mut out = BytesMut::new();
        PingOk.encode(&mut out);
        ErrorAnswer::new(code, op.number(), text.as_bytes()).encode(&mut out);
        PingOk.encode(&mut out);
        out
    }

    #[test]
    fn new_ops_need_upgrade() {
        let exclusive = "type exclusive is not in this version; set bit 0 of SUB's flags (shared)";
        for (code, op, text, is_new) in [
            (ErrorCode::UnknownOp, Op::Transaction, "", true),
            (ErrorCode::InvalidTopic, Op::Subscribe, exclusive, true),
            (ErrorCode::InvalidTopic, Op::Subscribe, "unknown setting", false),
            (ErrorCode::UnknownOp, Op::Message, "", false),
        ] {
            let input = frames(code, op, text);
            let translated = frames(ErrorCode::UpgradeRequired, op, &upgrade_required(2, 1).message);

            for piece_bytes in [1, input.len()] {
                let mut check = LeaseCheck::default();
                let mut buffer = BytesMut::new();
                for piece in input.chunks(piece_bytes) {
                    buffer.extend_from_slice(piece);
                    check.check(&mut buffer, 0).unwrap();
                }
                assert_eq!(&buffer, if is_new { &translated } else { &input });
                assert_eq!(check.checked_bytes(), buffer.len());
            }
        }
    }

    #[tokio::test]
    async fn new_routes_need_upgrade() {
        for (method, path, status, body, expected) in [
            (Method::POST, "/v1/backups", 404, "404 page not found\n", 503),
            (Method::POST, "/v1/cluster/members", 405, "405 POST is not allowed here\n", 503),
            (Method::POST, "/v1/topics/a/children", 501, "{}", 503),
            (Method::PATCH, "/v1/topics/a", 400, r#"{"error":"unknown setting \"schema\"; known are: ttl_ms"}"#, 503),
            (Method::PATCH, "/v1/topics/a", 400, r#"{"error":"unknown setting \"schemas\""}"#, 400),
            (Method::GET, "/v1/topics/a/children", 404, r#"{"code":"UNKNOWN_TOPIC"}"#, 404),
            (Method::GET, "/v1/typo", 404, "404 page not found\n", 404),
            (Method::GET, "/v1/remotes", 501, "{}", 501),
        ] {
            let response = Response::builder().status(status).body(Body::from(body)).unwrap();
            let response = translate_response(&method, path, response).await.unwrap();
            assert_eq!(response.status().as_u16(), expected, "{method} {path}");

            let found = to_bytes(response.into_body(), ERROR_BYTES_MAX).await.unwrap();
            assert!(String::from_utf8_lossy(&found).contains(if expected == 503 { "UPGRADE_REQUIRED" } else { body }));
        }
    }
}
