//! The entries and results of batch actions.

use crate::error::{Code, Error};
use crate::input::Fields;
use crate::names::is_label;
use crate::output::{Names, Output};
use crate::text::quoted;

/// One entry of a batch. A single action counts as an entry with an empty id.
#[derive(Clone, Copy)]
pub(super) struct Entry<'a> {
    pub(super) id: &'a str,
    pub(super) input: &'a Fields<'a>,
}

/// Reads the entries of a batch, and checks their number and ids.
pub(super) fn entries<'a>(input: &'a Fields<'a>) -> Result<Vec<Entry<'a>>, Error> {
    let given = input.structures("Entries")?;
    if given.is_empty() {
        return Err(Error::new(Code::EmptyBatchRequest, "a batch must have at least one entry"));
    }
    if given.len() > ENTRIES_MAX {
        let text = format!("a batch may have at most {ENTRIES_MAX} entries, found {}", given.len());
        return Err(Error::new(Code::TooManyEntriesInBatchRequest, text));
    }
    let mut entries: Vec<Entry<'_>> = Vec::with_capacity(given.len());
    for input in given {
        let id = input.text("Id")?.unwrap_or("");
        if !is_label(id) {
            let text = format!("invalid entry id {}: expected 1 to 80 characters of A-Z a-z 0-9 _ -", quoted(id));
            return Err(Error::new(Code::InvalidBatchEntryId, text));
        }
        if entries.iter().any(|entry| entry.id == id) {
            return Err(Error::new(Code::BatchEntryIdsNotDistinct, format!("the entry id {id} is given twice")));
        }
        entries.push(Entry { id, input });
    }
    Ok(entries)
}

/// Writes one result per entry. `element` is the XML name of a successful one, and `write` adds its members.
pub(super) fn write_results<T>(
    output: &mut Output,
    element: &'static str,
    entries: &[Entry<'_>],
    results: &[Result<T, Error>],
    write: impl Fn(&mut Output, &T),
) {
    let all = || entries.iter().map(|entry| entry.id).zip(results);
    let successful = all().filter_map(|(id, result)| Some((id, result.as_ref().ok()?)));
    output.list(Names { json: "Successful", xml: element }, successful, |output, (id, value)| {
        output.structure(|output| {
            output.text("Id", id);
            write(output, value);
        });
    });
    let failed = all().filter_map(|(id, result)| Some((id, result.as_ref().err()?)));
    output.list(Names { json: "Failed", xml: "BatchResultErrorEntry" }, failed, |output, (id, error)| {
        output.structure(|output| {
            output.text("Id", id);
            output.text("Code", error.code.name());
            output.text("Message", &error.message);
            output.literal("SenderFault", error.code.is_sender_fault());
        });
    });
}

const ENTRIES_MAX: usize = 10;
