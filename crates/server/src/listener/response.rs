//! Short HTTP responses for a connection that no HTTP server handles.

use mortarmq_admin_api::SUBCODE_HEADER;
use mortarmq_wire::Subcode;

/// An HTTP response with one line of plain text, which closes the connection.
pub(super) fn text_response(status: &str, line: &str) -> String {
    http_response(status, PLAIN_TEXT, line)
}

/// The response to plain HTTP on a listener that requires TLS.
///
/// It has no error code, which would tell a worker that every node refuses the request, and keep it from trying another.
pub(crate) fn tls_required_response() -> String {
    let headers = format!("{PLAIN_TEXT}\r\n{SUBCODE_HEADER}: {}", Subcode::TlsRequired.name());
    http_response("400 Bad Request", &headers, "this address requires TLS; use https:// with the broker's CA")
}

pub(super) fn http_response(status: &str, headers: &str, line: &str) -> String {
    let length = line.len() + 1;
    format!(
        "HTTP/1.1 {status}\r\n{headers}\r\ncontent-length: {length}\r\ncache-control: no-store\r\n\
         connection: close\r\n\r\n{line}\n"
    )
}

const PLAIN_TEXT: &str = "content-type: text/plain; charset=utf-8";
