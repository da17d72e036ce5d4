//! `TagQueue`, `UntagQueue` and `ListQueueTags`.

use crate::error::Error;
use crate::output::{Names, Output};
use crate::queue::{edit, tags};
use crate::request::Request;

pub(super) async fn add(request: &Request<'_>) -> Result<(), Error> {
    let (name, given) = (request.queue_name()?, tags::parse(&request.input, "Tags")?);
    if given.is_empty() {
        return Err(Error::missing("Tags"));
    }
    edit(request, name, |_, edit| tags::add(&mut edit.profile, &given)).await
}

pub(super) async fn remove(request: &Request<'_>) -> Result<(), Error> {
    let (name, keys) = (request.queue_name()?, request.input.texts("TagKeys")?);
    if keys.is_empty() {
        return Err(Error::missing("TagKeys"));
    }
    edit(request, name, |_, edit| {
        edit.profile.tags.retain(|key, _| !keys.contains(&key.as_str()));
        Ok(())
    })
    .await
}

pub(super) async fn list(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let name = request.queue_name()?;
    request.caller.require_visible(name)?;
    let listing = request.service().current_listing(name).await?;
    let tags = listing.profile.tags.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    output.map(Names { json: "Tags", xml: "Tag" }, tags, Output::string);
    Ok(())
}
