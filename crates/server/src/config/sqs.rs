//! The settings of the SQS API.

use axum::http::Uri;

use super::{Config, ConfigError};

impl Config {
    /// Turns the SQS API on at its customary port, unless it would reject every request. The node starts even if the port is
    /// in use.
    pub fn offer_sqs(&mut self) {
        if !self.lacks_sqs_secret() {
            self.listen_sqs = Some(self.offered_address(SQS_PORT));
            self.is_listen_sqs_set = false;
        }
    }

    pub(super) fn check_sqs(&self) -> Result<(), ConfigError> {
        if self.listen_sqs.is_some() && self.lacks_sqs_secret() { Err(ConfigError::NoSqsSecret) } else { Ok(()) }
    }

    fn lacks_sqs_secret(&self) -> bool {
        self.requires_credentials() && self.sqs.secret.is_none()
    }
}

/// Parses the start of queue URLs, and removes its final slash.
pub(super) fn read_url(text: &str) -> Option<String> {
    let url: Uri = text.parse().ok()?;
    let is_valid = matches!(url.scheme_str()?, "http" | "https") && !url.host()?.is_empty();
    (is_valid && !text.contains(['?', '#', '@'])).then(|| text.trim_end_matches('/').to_owned())
}

pub(super) fn is_region(text: &str) -> bool {
    (1..=REGION_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// The port of other local SQS servers, which many projects' settings already name.
pub const SQS_PORT: u16 = 9324;
const REGION_BYTES_MAX: usize = 63;
