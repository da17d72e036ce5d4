//! The configuration of a queue: its attributes, redrive policies and tags.

pub(crate) mod attributes;
pub(crate) mod changes;
pub(crate) mod redrive;
pub(crate) mod tags;

use mortarmq_calls::Failure;
use mortarmq_service::QueueEdit;
use mortarmq_shard::Catalog;

use crate::error::Error;
use crate::request::Request;

/// Changes a queue atomically. The caller must manage it.
pub(crate) async fn edit(
    request: &Request<'_>,
    name: &str,
    edit: impl Fn(&Catalog, &mut QueueEdit) -> Result<(), Error>,
) -> Result<(), Error> {
    let edit = move |catalog: &Catalog, queue: &mut QueueEdit| edit(catalog, queue).map_err(EditError);
    request.service().edit_queue(&request.caller, name, edit).await.map_err(|EditError(error)| error)
}

/// Makes the service's failures convert as those of a change to the catalog.
struct EditError(Error);

impl From<Failure> for EditError {
    fn from(failure: Failure) -> Self {
        Self(Error::of_catalog(failure))
    }
}
