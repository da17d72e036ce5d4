//! Lists that the API returns one page at a time.

use serde::de::DeserializeOwned;

use super::{Admin, Route};
use crate::errors::Failure;

impl Admin {
    /// Fetches a whole list; `None` if the broker is too old for it. `split` returns a page's items and the next page's token.
    pub(crate) fn all_pages<Page: DeserializeOwned, Item>(
        &self,
        path: &[&str],
        split: fn(Page) -> (Vec<Item>, String),
    ) -> Result<Option<Vec<Item>>, Failure> {
        let mut all = Vec::new();
        let mut token = String::new();
        loop {
            let route = Route { path, query: &[("limit", "1000"), ("page_token", &token)] };
            let Some((items, next)) = self.get_if_supported(route)?.map(split) else { return Ok(None) };

            all.extend(items);
            if next.is_empty() {
                return Ok(Some(all));
            }
            token = next;
        }
    }
}
