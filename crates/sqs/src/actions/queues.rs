//! `GetQueueUrl`, `DeleteQueue` and `PurgeQueue`.

use crate::error::Error;
use crate::names::is_queue;
use crate::output::Output;
use crate::request::Request;

pub(super) async fn url(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let name = Some(request.input.required("QueueName")?).filter(|name| is_queue(name)).ok_or_else(Error::no_queue)?;
    request.caller.require_visible(name)?;
    request.service().current_listing(name).await?;
    output.text("QueueUrl", &request.queue_url(name));
    Ok(())
}

pub(super) async fn delete(request: &Request<'_>) -> Result<(), Error> {
    let name = request.queue_name()?;
    request.service().delete_topic(&request.caller, name.to_owned()).await?;
    // A new queue of this name must not get the attributes of the old one.
    request.service().await_profiles().await;
    Ok(())
}

pub(super) async fn purge(request: &Request<'_>) -> Result<(), Error> {
    request.service().purge_queue(&request.caller, request.queue_name()?).await?;
    Ok(())
}
