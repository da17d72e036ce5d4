//! `ListQueues` and `ListDeadLetterSourceQueues`.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::error::Error;
use crate::names::is_queue;
use crate::output::{Names, Output};
use crate::request::Request;

pub(super) async fn all(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let (page, prefix) = (Page::of(request)?, request.input.text("QueueNamePrefix")?.unwrap_or(""));
    let catalog = request.service().current_catalog().await?;
    let names = catalog.topics().map(|(name, _)| name.as_str());
    let (names, next_token) = page
        .cut(names.filter(|name| name.starts_with(prefix) && is_queue(name) && request.caller.rights.may_see(name)));
    if !names.is_empty() {
        write_urls(request, output, "QueueUrls", &names);
    }
    output.optional("NextToken", next_token.as_deref());
    Ok(())
}

pub(super) async fn sources(request: &Request<'_>, output: &mut Output) -> Result<(), Error> {
    let (target, page) = (request.queue_name()?, Page::of(request)?);
    request.caller.require_visible(target)?;
    let catalog = request.service().current_catalog().await?;
    catalog.topic(target).ok_or_else(Error::no_queue)?;
    let (names, next_token) =
        page.cut(catalog.dead_letter_sources(target).filter(|name| request.caller.rights.may_see(name)));
    write_urls(request, output, "queueUrls", &names);
    output.optional("NextToken", next_token.as_deref());
    Ok(())
}

fn write_urls(request: &Request<'_>, output: &mut Output, json: &'static str, names: &[&str]) {
    output.list(Names { json, xml: "QueueUrl" }, names, |output, name| output.string(&request.queue_url(name)));
}

/// The part of a list that a request asks for.
struct Page {
    /// The last name of the previous page; empty for the first page.
    after: String,
    size: usize,
}

impl Page {
    fn of(request: &Request<'_>) -> Result<Self, Error> {
        let size = request.input.number("MaxResults", 1..=1000)?.map_or(usize::MAX, |size| size as usize);
        let token = URL_SAFE_NO_PAD.decode(request.input.text("NextToken")?.unwrap_or(""));
        let after =
            token.ok().and_then(|bytes| String::from_utf8(bytes).ok()).filter(|it| it.is_empty() || is_queue(it));
        Ok(Self { after: after.ok_or_else(|| Error::invalid("NextToken is not from an earlier response"))?, size })
    }

    /// Selects this page from sorted names, and returns it with the token of the next one, if there is one.
    fn cut<'a>(&self, names: impl Iterator<Item = &'a str>) -> (Vec<&'a str>, Option<String>) {
        let mut rest = names.filter(|name| **name > *self.after);
        let page: Vec<&str> = rest.by_ref().take(self.size).collect();
        let next_token = rest.next().and(page.last()).map(|last| URL_SAFE_NO_PAD.encode(last));
        (page, next_token)
    }
}
