//! The parameter `wait` of a long poll.

use axum::response::Response;

use crate::duration;
use crate::intake::Context;
use crate::parameters::Parameters;
use crate::refusal::Refusal;

/// The time for which a request waits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wait {
    pub(crate) ms: u64,
    /// Whether the request asked for more than the node allows.
    is_capped: bool,
}

impl Wait {
    pub(crate) fn of(node: &Context, parameters: &Parameters) -> Result<Self, Refusal> {
        let asked_ms = match parameters.text("wait")?.filter(|text| !text.is_empty()) {
            Some(text) => duration::parse_ms(&text)
                .ok_or_else(|| Refusal::parameter("invalid wait: expected a duration such as 500ms or 10s"))?,
            None => 0,
        };

        Ok(Self::capped(node, asked_ms))
    }

    pub(crate) fn capped(node: &Context, asked_ms: u64) -> Self {
        let max_ms = node.api.options.max_wait_ms;
        Self { ms: asked_ms.min(max_ms), is_capped: asked_ms > max_ms }
    }

    /// Adds the header that reports a cap.
    pub(crate) fn report(self, mut response: Response) -> Response {
        if self.is_capped {
            let used = duration::format_ms(self.ms).try_into().expect("digits and letters are a valid header");
            response.headers_mut().insert("x-narad-wait-clamped", used);
        }
        response
    }
}
