//! The query parameters that sort, filter and page a list, and select the fields of its objects.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::error::Error;
use crate::filter;

/// The parameters of a request. As in RabbitMQ, unknown ones have no effect.
#[derive(Clone)]
pub(crate) struct Selection {
    sort: Option<String>,
    is_reversed: bool,
    columns: Option<BTreeSet<String>>,
    page: Option<Page>,
}

/// As in RabbitMQ, only a page can be filtered by name.
#[derive(Clone)]
struct Page {
    number: usize,
    size: usize,
    pattern: String,
}

impl Selection {
    pub(crate) fn parse(query: &str) -> Result<Self, Error> {
        if query.len() > QUERY_BYTES_MAX {
            return Err(Error::bad_request("bad_request", format!("a query has at most {QUERY_BYTES_MAX} bytes")));
        }

        let mut given: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).into_owned().collect();
        Ok(Self {
            page: Page::parse(&given)?,
            is_reversed: is_true(&given, "sort_reverse"),
            sort: given.remove("sort"),
            columns: given.get("columns").map(|list| list.split(',').map(str::to_owned).collect()),
        })
    }

    pub(crate) fn apply(&self, mut rows: Vec<Value>) -> Result<Value, Error> {
        let keys = || self.sort.as_deref().into_iter().chain(["vhost", "name", "source"]);
        rows.sort_by(|one, other| {
            keys()
                .map(|key| compare(field(one, key), field(other, key)))
                .find(|order| order.is_ne())
                .unwrap_or(Ordering::Equal)
        });
        if self.is_reversed {
            rows.reverse();
        }

        let Some(Page { number, size, pattern }) = &self.page else {
            return Ok(rows.into_iter().map(|row| self.columns_of(row)).collect());
        };
        let total_count = rows.len();
        let rows = filter::matching(rows, pattern)?;

        let (filtered_count, page_count) = (rows.len(), rows.len().div_ceil(*size));
        if *number > page_count.max(1) {
            let reason = format!("Page out of range, page: {number} page size: {size}, len: {filtered_count}");
            return Err(Error::bad_request("page_out_of_range", reason));
        }

        let items: Vec<_> =
            rows.into_iter().skip((number - 1) * size).take(*size).map(|row| self.columns_of(row)).collect();
        Ok(json!({
            "total_count": total_count,
            "filtered_count": filtered_count,
            "item_count": items.len(),
            "page": number,
            "page_size": size,
            "page_count": page_count,
            "items": items,
        }))
    }

    /// Keeps the selected fields of an object. A dot leads into a nested one.
    pub(crate) fn columns_of(&self, object: Value) -> Value {
        let Some(columns) = &self.columns else { return object };

        let mut selected = json!({});
        for (column, value) in columns.iter().filter_map(|column| Some((column, field(&object, column)?))) {
            *column.split('.').fold(&mut selected, |parent, key| &mut parent[key]) = value.clone();
        }
        selected
    }
}

impl Page {
    fn parse(given: &BTreeMap<String, String>) -> Result<Option<Self>, Error> {
        let number = |key: &str| {
            let invalid = |_| Error::bad_request("bad_request", format!("{key} must be a positive integer"));
            given.get(key).map(|text| text.parse::<usize>().map_err(invalid)).transpose()
        };
        let (Some(number), size) = (number("page")?, number("page_size")?.unwrap_or(PAGE_SIZE)) else {
            return Ok(None);
        };
        if number == 0 || !(1..=PAGE_SIZE_MAX).contains(&size) {
            let reason = format!("page starts at 1, and page_size is 1 to {PAGE_SIZE_MAX}");
            return Err(Error::bad_request("invalid_pagination_parameters", reason));
        }

        let name = given.get("name").map_or("", String::as_str);
        let pattern = if is_true(given, "use_regex") { name.to_owned() } else { regex::escape(name) };
        Ok(Some(Self { number, size, pattern }))
    }
}

fn is_true(given: &BTreeMap<String, String>, key: &str) -> bool {
    given.get(key).is_some_and(|value| value == "true")
}

fn field<'a>(object: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(object, |parent, key| parent.get(key))
}

/// Orders numbers, texts and flags. A missing field comes first.
fn compare(one: Option<&Value>, other: Option<&Value>) -> Ordering {
    let number = |value: Option<&Value>| value.and_then(Value::as_f64).unwrap_or(f64::NEG_INFINITY);
    let [one_text, other_text] =
        [one, other].map(|value| (value.and_then(Value::as_bool), value.and_then(Value::as_str)));
    number(one).total_cmp(&number(other)).then(one_text.cmp(&other_text))
}

const PAGE_SIZE: usize = 100;
const PAGE_SIZE_MAX: usize = 500;
/// Bounds the columns and the filter.
const QUERY_BYTES_MAX: usize = 4096;
