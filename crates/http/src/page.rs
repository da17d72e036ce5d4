//! Pagination over a list or a partition: parses the requested range and limits the size of a page.

use mortarmq_types::{Partition, Seq};
use serde::Serialize;
use serde_json::value::RawValue;
use utoipa::IntoParams;

use crate::parameters::Parameters;
use crate::refusal::Refusal;

const ITEMS_DEFAULT: u64 = 100;
const ITEMS_MAX: u64 = 1000;
/// A response takes no more items beyond this size, so that one query cannot buffer a thousand large messages.
const ANSWER_BYTES_MAX: usize = 4 * 1024 * 1024;

/// `?limit=&page_token=`: the position in a list.
#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct Paging {
    /// At most 1000.
    pub(crate) limit: Option<u64>,
    pub(crate) page_token: Option<String>,
}

impl Paging {
    pub(crate) fn of(parameters: &Parameters) -> Result<Self, Refusal> {
        Ok(Self { limit: parameters.number("limit", 1..=u64::MAX)?, page_token: parameters.text("page_token")? })
    }
}

impl From<Paging> for mortarmq_service::Page {
    fn from(Paging { limit, page_token }: Paging) -> Self {
        let size = usize::try_from(limit.unwrap_or(ITEMS_DEFAULT).min(ITEMS_MAX)).expect("at most ITEMS_MAX");
        Self { token: page_token.unwrap_or_default(), size }
    }
}

/// `?partition=&from=&max=`: the partition, the first sequence and the maximum number of items.
pub(crate) struct Page {
    pub(crate) partition: Partition,
    pub(crate) from: Seq,
    pub(crate) max: u32,
}

impl Page {
    /// Parses the paging parameters. The default is the start of partition 0.
    ///
    /// # Errors
    /// The first parameter that is not a number in its range.
    pub(crate) fn of(parameters: &Parameters) -> Result<Self, Refusal> {
        let partition = parameters.number("partition", 0..=u64::from(u16::MAX))?.unwrap_or(0);
        let from = parameters.number("from", 1..=u64::MAX)?.unwrap_or(1);
        let max = parameters.number("max", 1..=ITEMS_MAX)?.unwrap_or(ITEMS_DEFAULT);
        Ok(Self {
            partition: Partition::new(u16::try_from(partition).expect("the range fits in 16 bits")),
            from: Seq::new(from),
            max: u32::try_from(max).expect("at most ITEMS_MAX"),
        })
    }
}

/// Serializes items until the size limit is reached. The client continues after the last one.
pub(crate) fn within_limit(items: impl Iterator<Item = impl Serialize>) -> Result<Vec<Box<RawValue>>, Refusal> {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for item in items {
        if bytes > ANSWER_BYTES_MAX {
            break;
        }
        let text = serde_json::value::to_raw_value(&item).map_err(|error| Refusal::internal(&error.to_string()))?;
        bytes += text.get().len();
        page.push(text);
    }
    Ok(page)
}
