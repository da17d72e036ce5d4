//! An authenticated request, as an action sees it.

use axum::http::request::Parts;
use bytes::Bytes;
use mortarmq_service::{Caller, Queue};

use crate::api::Api;
use crate::error::Error;
use crate::input::Fields;
use crate::names::{self, ACCOUNT};

/// A request with its caller and its parameters.
pub(crate) struct Request<'a> {
    pub(crate) api: &'a Api,
    pub(crate) caller: Caller,
    pub(crate) input: Fields<'a>,
    pub(crate) parts: &'a Parts,
    /// The client's port.
    pub(crate) port: u16,
    pub(crate) body: &'a Bytes,
    /// The queue that the path names in the Query protocol; empty for none.
    pub(crate) queue_in_path: &'a str,
}

impl Request<'_> {
    pub(crate) fn service(&self) -> &Queue {
        &self.api.queue
    }

    /// The name of the queue that `QueueUrl` or else the path refers to.
    pub(crate) fn queue_name(&self) -> Result<&str, Error> {
        let name = match self.input.text("QueueUrl")?.filter(|url| !url.is_empty()) {
            Some(url) => names::in_url(url),
            None if self.queue_in_path.is_empty() => return Err(Error::missing("QueueUrl")),
            None => self.queue_in_path,
        };
        if names::is_queue(name) { Ok(name) } else { Err(Error::no_queue()) }
    }

    /// The URL at which this request's client reaches a queue.
    pub(crate) fn queue_url(&self, queue: &str) -> String {
        if let Some(base) = &self.api.options.public_url {
            return format!("{base}/{ACCOUNT}/{queue}");
        }
        let scheme = if self.api.process.has_tls() { "https" } else { "http" };
        let host = self.header("host").filter(|host| (1..=HOST_BYTES_MAX).contains(&host.len()));
        format!("{scheme}://{}/{ACCOUNT}/{queue}", host.unwrap_or("localhost"))
    }

    /// A header, if it is ASCII text.
    pub(crate) fn header(&self, name: &'static str) -> Option<&str> {
        self.parts.headers.get(name)?.to_str().ok()
    }

    /// Shares the request's body if `bytes` are part of it, and otherwise copies them.
    pub(crate) fn share(&self, bytes: &[u8]) -> Bytes {
        let is_inside = self.body.as_ptr_range().contains(&bytes.as_ptr());
        if is_inside { self.body.slice_ref(bytes) } else { Bytes::copy_from_slice(bytes) }
    }
}

/// The longest DNS name with a port. A list of queues repeats the host in every URL.
const HOST_BYTES_MAX: usize = 261;
