//! The process as the SQS API sees it.

use std::sync::Arc;

use axum::http::request::Parts;

use crate::admin::hosts::HostCheck;
use crate::runtime::shared::Shared;

/// The SQS API's view of the process.
pub(crate) struct SqsHandle {
    pub(crate) shared: Arc<Shared>,
    pub(crate) has_tls: bool,
    pub(crate) hosts: HostCheck,
}

impl mortarmq_sqs::Process for SqsHandle {
    fn has_tls(&self) -> bool {
        self.has_tls
    }

    fn serves_host(&self, request: &Parts) -> bool {
        self.hosts.foreign_host(&request.headers, &request.uri).is_none()
    }

    fn count_request(&self, action: &'static str, code: &'static str) {
        self.shared.metrics.count_sqs_request(action, code);
    }

    fn count_publish(&self, deduplicated: u64, not_idempotent: u64) {
        self.shared.metrics.count_publish(deduplicated, not_idempotent);
    }
}
