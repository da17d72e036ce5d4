//! `GetQueueAttributes` and `SetQueueAttributes`.

use strum::VariantArray as _;

use crate::error::Error;
use crate::output::{ATTRIBUTES, Output};
use crate::queue::attributes::Name;
use crate::queue::changes::Changes;
use crate::queue::edit;
use crate::request::Request;

pub(super) async fn get(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let (queue, given) = (request.queue_name()?, request.input.texts("AttributeNames")?);
    let named = given.iter().filter(|name| **name != "All").map(|name| Name::parse(name));
    let (named, wants_all) = (named.collect::<Result<Vec<_>, _>>()?, given.contains(&"All"));
    let view = request.service().describe_queue(&request.caller, queue).await?;
    let wanted = Name::VARIANTS.iter().filter(|name| wants_all || named.contains(name));
    let values = wanted.filter_map(|name| Some((name.as_str(), name.value(request.api, queue, &view)?)));
    output.map(ATTRIBUTES, values, |output, value| output.string(&value));
    Ok(())
}

pub(super) async fn set(request: &Request<'_>) -> Result<(), Error> {
    let (queue, given) = (request.queue_name()?, request.input.text_map("Attributes")?);
    if given.is_empty() {
        return Err(Error::missing("Attributes"));
    }
    let changes = Changes::parse(queue, &given)?;
    edit(request, queue, |catalog, edit| changes.apply(request, catalog, edit)).await?;
    request.service().await_profiles().await;
    Ok(())
}
