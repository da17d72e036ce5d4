//! Requests whose response is binary data.

use super::{Admin, MAX_ANSWER_BYTES, Method, Refusal, Route};
use crate::errors::Failure;

impl Admin {
    /// Sends a GET for exactly `bytes` bytes.
    ///
    /// # Errors
    /// As [`Admin::get`], also if the response has another length.
    pub(crate) fn download(&self, route: Route<'_>, bytes: u32) -> Result<Vec<u8>, Failure> {
        let mut response = self.begin(route, Method::Get)?;
        let body = response.body_mut().with_config().limit(MAX_ANSWER_BYTES).read_to_vec();
        let data = body.map_err(|error| self.unreachable(&error))?;
        if !response.status().is_success() {
            return Err(self.failure(Refusal::read(response.status().as_u16(), &String::from_utf8_lossy(&data))));
        }
        if data.len() != bytes as usize {
            let what = format!("{} sent {} bytes instead of {bytes}", self.base(), data.len());
            return Err(Failure::unreachable(what, "check that no proxy changes the response"));
        }
        Ok(data)
    }
}
