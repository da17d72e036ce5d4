//! `DeleteMessage`, `ChangeMessageVisibility` and their batch forms.

use mortarmq_calls::{Receipt, Settlement};
use mortarmq_service::access::Action;
use mortarmq_shard::SettleKind;
use mortarmq_shard::queue::QUEUE_GROUP;

use super::batch::{self, Entry};
use crate::error::{Code, Error};
use crate::input::Fields;
use crate::message::handle::Handle;
use crate::names::is_fifo;
use crate::output::Output;
use crate::queue::changes::VISIBILITY_MAX_S;
use crate::request::Request;

/// The difference between the two families of actions.
#[derive(Clone, Copy)]
pub(super) struct Family {
    /// Reads what to do with one delivery from the named queue.
    kind: fn(&Fields<'_>, &str) -> Result<SettleKind, Error>,
    /// The XML name of a successful entry.
    element: &'static str,
    /// The message for a delivery that has ended. Clients search it for the phrases of AWS, with their case.
    ended: &'static str,
    /// The code and message for the same in a batch.
    ended_entry: (Code, &'static str),
}

pub(super) const DELETE: Family = Family {
    kind: |_, queue| Ok(if is_fifo(queue) { SettleKind::AckHidden } else { SettleKind::AckMessage }),
    element: "DeleteMessageBatchResultEntry",
    ended: EXPIRED,
    ended_entry: (Code::InvalidParameterValue, EXPIRED),
};

pub(super) const CHANGE_VISIBILITY: Family = Family {
    kind: |input, _| match input.number("VisibilityTimeout", 0..=VISIBILITY_MAX_S)? {
        Some(seconds) => Ok(SettleKind::Hide { for_ms: seconds * 1000 }),
        None => Err(Error::missing("VisibilityTimeout")),
    },
    element: "ChangeMessageVisibilityBatchResultEntry",
    ended: "The receipt handle has expired. Message does not exist or is not available for visibility timeout change.",
    ended_entry: (
        Code::ReceiptHandleIsInvalid,
        "Message does not exist or is not available for visibility timeout change",
    ),
};

const EXPIRED: &str = "The receipt handle has expired. Its message was deleted, became visible or was received again.";

type Item = Result<(Handle, SettleKind), Error>;

pub(super) async fn one(request: &Request<'_>, family: Family) -> Result<(), Error> {
    let name = request.queue_name()?;
    let item = match family.item(&request.input, name) {
        // Only an existing queue can reject a handle.
        Err(error) if error.code != Code::ReceiptHandleIsInvalid => return Err(error),
        item => item,
    };

    settle(request, name, vec![item], (Code::InvalidParameterValue, family.ended))
        .await?
        .pop()
        .expect("each item has a result")
}

pub(super) async fn batch(request: &Request<'_>, family: Family, output: &mut Output) -> Result<(), Error> {
    let (name, entries) = (request.queue_name()?, batch::entries(&request.input)?);
    let items = entries.iter().map(|Entry { input, .. }| family.item(input, name)).collect();
    let results = settle(request, name, items, family.ended_entry).await?;
    batch::write_results(output, family.element, &entries, &results, |_, ()| {});
    Ok(())
}

impl Family {
    fn item(self, input: &Fields<'_>, queue: &str) -> Item {
        let handle = input.text("ReceiptHandle")?.ok_or_else(|| Error::missing("ReceiptHandle"))?;
        let kind = (self.kind)(input, queue)?;
        Ok((Handle::decode(handle)?, kind))
    }
}

/// Settles the valid items in one command, and returns a result for every item.
async fn settle(
    request: &Request<'_>,
    name: &str,
    mut items: Vec<Item>,
    ended: (Code, &str),
) -> Result<Vec<Result<(), Error>>, Error> {
    let (service, caller) = (request.service(), &request.caller);
    caller.require(Action::Consume, name)?;
    let is_foreign = |item: &Item, topic| item.as_ref().is_ok_and(|(handle, _)| handle.topic != topic);
    let known = service.listing(name).await?.id;
    if items.iter().any(|item| is_foreign(item, known)) {
        // The handle may be newer than this node's catalog.
        let current = Box::pin(service.current_listing(name)).await?.id;
        items.iter_mut().filter(|item| is_foreign(item, current)).for_each(|item| *item = Err(Handle::invalid()));
    }
    let valid: Vec<(Receipt, SettleKind)> =
        items.iter().flatten().map(|(it, kind)| (it.receipt, kind.clone())).collect();
    let settlements =
        if valid.is_empty() { Vec::new() } else { service.settle(caller, name, QUEUE_GROUP, &valid).await?.1 };
    let mut settlements = settlements.into_iter();
    let result = |item: Item| result_of(&item?.1, settlements.next().unwrap_or(Settlement::Unknown), ended);
    Ok(items.into_iter().map(result).collect())
}

fn result_of(kind: &SettleKind, settlement: Settlement, (code, message): (Code, &str)) -> Result<(), Error> {
    match settlement {
        Settlement::Done | Settlement::Retried | Settlement::Duplicate => Ok(()),
        // This kind acks the message whatever its delivery, so it was settled before.
        Settlement::Gone if matches!(kind, SettleKind::AckMessage) => Ok(()),
        // A success would promise that the message is gone.
        Settlement::Foreign if matches!(kind, SettleKind::AckMessage) => Err(Handle::invalid()),
        Settlement::Gone | Settlement::Foreign | Settlement::Canceled => Err(Error::new(code, message)),
        Settlement::Unknown => {
            Err(Error::new(Code::InternalError, "the request was interrupted, and may or may not have taken effect"))
        }
    }
}
