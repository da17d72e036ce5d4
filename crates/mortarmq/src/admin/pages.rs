//! Lists that the API returns one page at a time.

use serde::de::DeserializeOwned;

use super::{Admin, Route};
use crate::errors::Failure;

impl Admin {
    /// Fetches a whole list. `split` returns a page's items and the next page's token.
    pub(crate) fn all_pages<Page: DeserializeOwned, Item>(
        &self,
        path: &[&str],
        split: fn(Page) -> (Vec<Item>, String),
    ) -> Result<Vec<Item>, Failure> {
        let mut all = Vec::new();
        let mut token = String::new();
        loop {
            let route = Route { path, query: &[("limit", "1000"), ("page_token", &token)] };
            let (items, next) = split(self.get(route)?);

            all.extend(items);
            if next.is_empty() {
                return Ok(all);
            }
            token = next;
        }
    }
}
