//! The steps of every request: access, body, signature, parameters, the action, and the response.

use std::time::SystemTime;

use axum::body::Body;
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE};
use axum::http::request::Parts;
use axum::http::{HeaderName, HeaderValue, Method};
use axum::response::Response;
use mortarmq_admin_api::UuidText;
use mortarmq_http::{Peer, drain_body, finish_response, is_from_page, is_prefetch, read_body};
use mortarmq_service::Caller;
use mortarmq_service::access::{Rights, WRONG_TOKEN_DELAY};

use crate::actions::{self, Action};
use crate::api::Api;
use crate::error::{Code, Error};
use crate::input::{json, query};
use crate::key::is_key_id;
use crate::names;
use crate::output::{Output, Protocol};
use crate::request::Request;
use crate::signature::Signature;
use crate::text::quoted;

/// The content type and body of a 503 for a connection that is rejected after only the start of its request, if any.
#[must_use]
pub fn unavailable(request_start: &[u8], message: &str) -> (&'static str, String) {
    let head = String::from_utf8_lossy(request_start).to_ascii_lowercase();
    let is_query = head.split_once("\r\n\r\n").is_some_and(|(head, _)| !head.contains("\nx-amz-target:"));
    let protocol = if is_query { Protocol::Query } else { Protocol::Json };

    let body = Output::error(protocol, &Error::new(Code::ServiceUnavailable, message), "Receiver", "");
    (content_type(protocol), String::from_utf8_lossy(&body).into_owned())
}

const fn content_type(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Json => "application/x-amz-json-1.0",
        Protocol::Query => "text/xml",
    }
}

/// One request on its way to a response.
struct Exchange<'a> {
    api: &'a Api,
    parts: &'a Parts,
    peer: &'a Peer,
    protocol: Protocol,
    request_id: UuidText,
    /// Known once the parameters are parsed.
    action: Option<Action>,
}

/// Serves a request of the SQS API, whatever its path.
pub async fn respond(api: &Api, request: axum::extract::Request, peer: &Peer) -> Response {
    let (parts, mut body) = request.into_parts();
    let protocol = if parts.headers.contains_key(TARGET) { Protocol::Json } else { Protocol::Query };
    let mut exchange = Exchange { api, parts: &parts, peer, protocol, request_id: api.request_id(), action: None };
    let result = exchange.run(&mut body).await;
    let code = result.as_ref().map_or_else(|error| error.code.name(), |_| "OK");
    api.process.count_request(exchange.action.map_or("", Action::name), code);
    let mut response = result.map_or_else(|error| exchange.error_response(&error), Response::new);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type(protocol)));
    headers.insert(REQUEST_ID, exchange.request_id.as_str().try_into().expect("a UUID is a valid header"));
    finish_response(&mut response, &body);
    response
}

impl Exchange<'_> {
    async fn run(&mut self, body: &mut Body) -> Result<Body, Error> {
        let Self { api, parts, peer, protocol, .. } = *self;
        let signature = match admit(api, parts, peer) {
            Ok(signature) => signature,
            Err(error) => {
                Box::pin(drain_body(&parts.headers, body, BODY_BYTES_MAX)).await;
                return Err(delayed(error).await);
            }
        };
        let address = peer.address;
        // The body counts toward the budget until the response is ready.
        let mut share = api.queue.share("sqs", signature.as_ref().map(|signature| &*signature.key_id), address);
        let body = read_body(&parts.headers, body, BODY_BYTES_MAX, &mut share).await?;
        let rights = match authenticate(api, parts, &body, signature.as_ref()) {
            Ok(rights) => rights,
            Err(error) => return Err(delayed(error).await),
        };
        let (input, queue_in_path) = match protocol {
            Protocol::Json => (json::parse(&body)?, ""),
            Protocol::Query => {
                (query::parse(parts.uri.query().unwrap_or("").as_bytes(), &body)?, names::in_url(parts.uri.path()))
            }
        };
        let request = Request {
            api,
            caller: Caller { rights, address },
            input,
            parts,
            port: peer.port,
            body: &body,
            queue_in_path,
        };
        peer.identify(&request.caller, &parts.headers);
        let action = *self.action.insert(action_of(&request, protocol)?);
        let mut output = Output::begin(protocol, action.name());
        let permit = actions::run(action, &request, &mut output).await?;
        let bytes = output.finish(action.name(), action.has_output(), self.request_id.as_str());
        Ok(match permit {
            Some(permit) if bytes.len() > SMALL_BYTES => permit.attach_to(bytes).into(),
            Some(_) | None => bytes.into(),
        })
    }

    fn error_response(&self, error: &Error) -> Response {
        let fault = if error.code.is_sender_fault() { "Sender" } else { "Receiver" };
        let mut response = Response::new(Output::error(self.protocol, error, fault, self.request_id.as_str()).into());
        *response.status_mut() = error.code.status();
        if self.protocol == Protocol::Json {
            let value = format!("{};{fault}", error.code.name()).try_into().expect("a code is a valid header");
            response.headers_mut().insert("x-amzn-query-error", value);
        }
        response
    }
}

/// Makes the checks that need no body. Returns the signature, if the node requires one.
fn admit(api: &Api, parts: &Parts, peer: &Peer) -> Result<Option<Signature>, Error> {
    // Even with a signature: a browser may fetch a presigned URL that nobody opens.
    if is_prefetch(&parts.headers) {
        return Err(Error::new(Code::AccessDenied, "a browser's prefetch cannot run an action"));
    }

    if !api.queue.access().is_open() {
        let signature = Signature::of(parts)?;
        access_key(api, &signature.key_id)?;
        signature.check_time(SystemTime::now())?;
        return Ok(Some(signature));
    }
    // Any web page can send a form or a GET to a loopback address.
    let headers = &parts.headers;
    if is_from_page(headers) {
        return Err(Error::new(Code::AccessDenied, "a node without credentials rejects requests from web pages"));
    }
    // With DNS rebinding, a page can forge a signature and omit those headers, but only on a GET.
    let is_signed_post = parts.method == Method::POST && headers.contains_key(AUTHORIZATION);
    if !is_signed_post && !api.process.serves_host(parts) {
        let text = "a node without credentials serves this request only for a loopback host; use localhost, send a \
                    POST that is signed with any key, or add the host to http_allowed_hosts";
        return Err(Error::new(Code::AccessDenied, text));
    }
    peer.note_authenticated();
    Ok(None)
}

/// Verifies the signature. The key is looked up again, because the credentials may have changed while the body arrived.
fn authenticate(api: &Api, parts: &Parts, body: &[u8], signature: Option<&Signature>) -> Result<Rights, Error> {
    let Some(signature) = signature else {
        return api.queue.access().is_open().then(Rights::all).ok_or_else(Signature::missing);
    };
    let (rights, secret) = access_key(api, &signature.key_id)?;
    signature.verify(parts, body, &secret)?;
    Ok(rights)
}

/// The rights and the secret access key that belong to an access key id.
fn access_key(api: &Api, key_id: &str) -> Result<(Rights, String), Error> {
    let found = api.options.secret.as_ref().filter(|_| is_key_id(key_id)).zip(api.queue.access().token_named(key_id));
    let Some((secret, (rights, digest))) = found else {
        let text = "the access key id is unknown; `mortarmq sqs-key` prints the key of a token";
        return Err(Error::new(Code::InvalidClientTokenId, text));
    };
    Ok((rights, secret.secret_access_key(key_id, &digest)))
}

/// Slows down guessing.
async fn delayed(error: Error) -> Error {
    tokio::time::sleep(WRONG_TOKEN_DELAY).await;
    error
}

fn action_of(request: &Request<'_>, protocol: Protocol) -> Result<Action, Error> {
    let method = &request.parts.method;
    if method != Method::POST && (protocol, method) != (Protocol::Query, &Method::GET) {
        return Err(Error::new(Code::InvalidAction, "use POST, or GET with the Query protocol"));
    }

    if method == Method::GET && names::is_queue_path(request.parts.uri.path()) {
        match request.input.text("Action")? {
            None => return Err(Error::new(Code::UnknownOperationException, "the request has no parameter Action")),
            Some(action @ ("CreateQueue" | "ListQueues")) => {
                let text = format!("The action {action} is not valid for this endpoint. Use a URL without a queue.");
                return Err(Error::new(Code::InvalidAction, text));
            }
            Some(_) => {}
        }
    }

    let (prefix, given) = match protocol {
        Protocol::Json => ("AmazonSQS.", request.parts.headers[TARGET].to_str().unwrap_or("")),
        Protocol::Query => ("", request.input.required("Action")?),
    };
    let unknown = || {
        let text = format!(
            "the action {} is not valid for this endpoint; services other than SQS are not supported",
            quoted(given)
        );
        Error::new(Code::InvalidAction, text)
    };
    given.strip_prefix(prefix).and_then(|name| name.parse().ok()).ok_or_else(unknown)
}

/// Escapes can make a message of 1 MiB six times as long.
const BODY_BYTES_MAX: usize = 8 << 20;
/// Responses up to this size are bounded by the connection limit.
const SMALL_BYTES: usize = 64 << 10;
const TARGET: HeaderName = HeaderName::from_static("x-amz-target");
const REQUEST_ID: HeaderName = HeaderName::from_static("x-amzn-requestid");
