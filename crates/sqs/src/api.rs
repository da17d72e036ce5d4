//! The router's state: the queue service, the process that hosts it, and the options of the listener.

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use axum::http::request::Parts;
use mortarmq_admin_api::UuidText;
use mortarmq_service::Queue;
use mortarmq_shard::MessageLocation;

use crate::key::KeySecret;
use crate::names::ACCOUNT;

/// The state that all SQS requests to one node share.
pub struct Api {
    pub(crate) queue: Arc<Queue>,
    pub(crate) process: Box<dyn Process>,
    pub(crate) options: Options,
    /// The random half of this process's request ids.
    request_prefix: u64,
    requests: AtomicU64,
}

/// The configuration of the API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The start of queue URLs, without a final slash; `None` to use each request's `Host`.
    pub public_url: Option<String>,
    /// The region in ARNs.
    pub region: String,
    /// The secret from which access keys are derived. Without it, no signature is valid.
    pub secret: Option<KeySecret>,
}

/// The process that hosts the API. No method waits.
pub trait Process: Send + Sync + 'static {
    /// Whether the listener requires TLS.
    fn has_tls(&self) -> bool;

    /// Whether a node without credentials serves the host that this request names.
    fn serves_host(&self, request: &Parts) -> bool;

    /// Counts a response by action, which is empty if unknown, and by error code or `OK`.
    fn count_request(&self, action: &'static str, code: &'static str);

    /// Counts the confirmed messages that were duplicates, and those that had nothing to deduplicate them by.
    fn count_publish(&self, deduplicated: u64, not_idempotent: u64);
}

impl Api {
    /// Creates the state.
    #[must_use]
    pub fn new(queue: Arc<Queue>, process: impl Process, options: Options) -> Self {
        let request_prefix = RandomState::new().hash_one(());
        Self { queue, process: Box::new(process), options, request_prefix, requests: AtomicU64::new(0) }
    }

    /// A new request id, shaped as a UUID.
    pub(crate) fn request_id(&self) -> UuidText {
        let (prefix, count) = (self.request_prefix, self.requests.fetch_add(1, Ordering::Relaxed));
        UuidText::new(u128::from(prefix & !0xf000 | 0x8000) << 64 | u128::from(1 << 63 | count & 0xffff_ffff_ffff))
    }

    pub(crate) fn arn(&self, queue: &str) -> String {
        format!("arn:aws:sqs:{}:{ACCOUNT}:{queue}", self.options.region)
    }

    pub(crate) fn message_id(&self, message: MessageLocation) -> UuidText {
        let MessageLocation { topic, partition, seq } = message;
        self.queue.job_ids(topic)(partition, seq).text()
    }
}
