//! A minimal HTTP/1.1 client. It shares the CPU with the broker, so it sends encoded requests and parses only the
//! status and the length of a response.

use std::io::Write as _;
use std::ops::Range;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::errors::Failure;

/// A persistent connection with at most one request in flight.
pub(super) struct Connection {
    stream: TcpStream,
    received: Vec<u8>,
}

impl Connection {
    /// Connects to `HOST:PORT`.
    pub(super) async fn open(address: &str) -> Result<Self, Failure> {
        let stream = TcpStream::connect(address).await.map_err(broken)?;
        stream.set_nodelay(true).map_err(broken)?;
        Ok(Self { stream, received: Vec::with_capacity(BUFFER_BYTES) })
    }

    /// Sends a request and returns the body of its response.
    pub(super) async fn call(&mut self, request: &[u8]) -> Result<&[u8], Failure> {
        self.send(request).await?;
        self.receive().await
    }

    /// Sends a request without waiting for the response.
    pub(super) async fn send(&mut self, request: &[u8]) -> Result<(), Failure> {
        self.stream.write_all(request).await.map_err(broken)
    }

    /// Returns the body of the next response. A status other than 2xx is a failure, so no rate ever counts a rejection.
    pub(super) async fn receive(&mut self) -> Result<&[u8], Failure> {
        self.received.clear();
        let (status, body) = loop {
            self.read().await?;
            if let Some(head) = parse_head(&self.received).map_err(broken)? {
                break head;
            }
        };
        while self.received.len() < body.end {
            self.received.reserve(body.end - self.received.len());
            self.read().await?;
        }
        let body = &self.received[body];
        if !(200..300).contains(&status) {
            let what = format!("the broker returned HTTP {status}: {}", String::from_utf8_lossy(body).trim_end());
            return Err(Failure::refused(what, "reduce --size or --backlog, and check the load on the machine"));
        }
        Ok(body)
    }

    async fn read(&mut self) -> Result<(), Failure> {
        match self.stream.read_buf(&mut self.received).await.map_err(broken)? {
            0 => Err(broken("the broker closed the connection")),
            _ => Ok(()),
        }
    }
}

/// Opens `count` connections.
pub(super) async fn open_all(address: &str, count: u16) -> Result<Vec<Connection>, Failure> {
    let mut connections = Vec::with_capacity(usize::from(count));
    for _ in 0..count {
        connections.push(Connection::open(address).await?);
    }
    Ok(connections)
}

/// Encodes a GET of a route below `/v1/topics/`.
pub(super) fn get(route: &str) -> Vec<u8> {
    format!("GET /v1/topics/{route} HTTP/1.1\r\nhost: localhost\r\nx-narad-client: bench\r\n\r\n").into_bytes()
}

/// Encodes a POST to a route below `/v1/topics/`.
pub(super) fn post(route: std::fmt::Arguments<'_>, body: &str) -> Vec<u8> {
    let mut request = Vec::with_capacity(HEAD_BYTES + body.len());
    let headers = "host: localhost\r\ncontent-type: application/json\r\ncontent-length";
    write!(request, "POST /v1/topics/{route} HTTP/1.1\r\n{headers}: {}\r\n\r\n{body}", body.len())
        .expect("writing to memory cannot fail");
    request
}

/// Returns the status and the position of the body, or `None` if the head is incomplete.
fn parse_head(received: &[u8]) -> Result<Option<(u16, Range<usize>)>, String> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(begin) = response.parse(received).map_err(|error| error.to_string())? else {
        return Ok(None);
    };
    let status = response.code.expect("a complete head has a status");
    let length = match response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length")) {
        Some(header) => std::str::from_utf8(header.value).ok().and_then(|text| text.parse().ok()),
        None => (status == 204).then_some(0),
    };
    let length: usize = length.ok_or("a response has no valid Content-Length")?;
    Ok(Some((status, begin..begin + length)))
}

fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::unreachable(
        format!("an HTTP connection failed: {error}"),
        "check the open file limit (ulimit -Hn) and the load on the machine",
    )
}

/// Enough for a response with one message of the default size. The buffer grows for larger ones.
const BUFFER_BYTES: usize = 2048;
/// Enough for the request line and the headers of any request.
const HEAD_BYTES: usize = 256;
/// More headers than the broker sends.
const HEADERS_MAX: usize = 16;

#[cfg(test)]
mod tests {
    use super::parse_head;

    #[test]
    fn a_head_gives_the_status_and_the_position_of_the_body() {
        let head = b"HTTP/1.1 200 OK\r\nContent-Length: 12\r\n\r\n";
        assert_eq!(parse_head(head), Ok(Some((200, head.len()..head.len() + 12))));
        assert!((1..head.len()).all(|end| parse_head(&head[..end]) == Ok(None)));
        assert_eq!(parse_head(b"HTTP/1.1 204 No Content\r\n\r\n"), Ok(Some((204, 27..27))));
        assert!(parse_head(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n").is_err());
    }
}
