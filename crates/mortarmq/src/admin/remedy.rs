//! Requests whose remedy depends on the details of the broker's error.

use mortarmq_admin_api::ErrorBody;
use serde::de::DeserializeOwned;

use super::{Admin, Method, Route};
use crate::errors::Failure;

impl Admin {
    /// As [`Admin::send`], but `remedy` may replace the generic remedy of an error.
    pub(crate) fn send_with_remedy<T: DeserializeOwned>(
        &self,
        route: Route<'_>,
        method: Method<'_>,
        remedy: fn(&ErrorBody) -> Option<&'static str>,
    ) -> Result<T, Failure> {
        match self.ask(route, method)? {
            Ok(response) => self.parse(response.body()),
            Err(refusal) => match remedy(&refusal.body) {
                Some(text) => Err(self.failure(refusal).with_remedy(text.to_owned())),
                None => Err(self.failure(refusal)),
            },
        }
    }
}
