//! Prints messages for `sub` and `peek`: as rows, with or without headers, or only their values.

use std::io::{IsTerminal, Write};

use bytes::Bytes;

use super::{Cell, RowArgs, Rows};
use crate::errors::Failure;

/// Output flags of commands that print messages.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct MessageArgs {
    /// Add the column `headers`
    #[arg(long, short = 'H', visible_alias = "headers")]
    show_headers: bool,
    /// Print only the value of each message, and a newline
    #[arg(long, conflicts_with_all = ["show_headers", "json", "header"])]
    raw: bool,
    #[command(flatten)]
    rows: RowArgs,
}

impl MessageArgs {
    /// Whether the output names its columns, so that a further one breaks no script.
    pub(crate) fn has_named_columns(self) -> bool {
        self.rows.json || std::io::stdout().is_terminal()
    }
}

/// The printable parts of a message.
pub(crate) struct MessageRow {
    /// The cells from the partition up to the value.
    pub(crate) cells: Vec<Cell>,
    pub(crate) value: Bytes,
    pub(crate) headers: Vec<(Bytes, Bytes)>,
}

impl MessageRow {
    /// All cells, ending with the value and the headers.
    pub(crate) fn into_cells(self) -> impl Iterator<Item = Cell> {
        self.cells.into_iter().chain([Cell::Bytes(self.value), Cell::Headers(self.headers)])
    }
}

/// Prints messages on stdout.
pub(crate) struct Messages {
    /// `None` if only values are printed.
    rows: Option<Rows>,
    columns: usize,
    shows_priority: bool,
}

impl Messages {
    /// `columns` starts with `priority` and `partition`, and ends with `value` and `headers`. TSV never has the first, because
    /// scripts count its columns.
    pub(crate) fn new(columns: &'static [&'static str], args: MessageArgs, has_priorities: bool) -> Self {
        let shows_priority = has_priorities && args.has_named_columns();
        let columns = &columns[usize::from(!shows_priority)..columns.len() - usize::from(!args.show_headers)];
        Self { rows: (!args.raw).then(|| Rows::streamed(columns, args.rows)), columns: columns.len(), shows_priority }
    }

    /// Adds the column `id`, which [`Self::push_with_id`] fills.
    pub(crate) fn with_ids(self) -> Self {
        let index = self.id_index();
        Self { rows: self.rows.map(|rows| rows.with_column(index, "id")), ..self }
    }

    /// An id comes last, except in a table, where one long value would push all later ids off the screen.
    fn id_index(&self) -> usize {
        if self.rows.as_ref().is_some_and(Rows::is_table) { 0 } else { self.columns }
    }

    /// Prints a message.
    ///
    /// # Errors
    /// [`Failure::PipeClosed`] if the reader closed stdout.
    pub(crate) fn push(&mut self, message: MessageRow) -> Result<(), Failure> {
        self.push_with_id(message, None)
    }

    /// As [`Self::push`], with the cell of the column `id` if there is one.
    pub(crate) fn push_with_id(&mut self, message: MessageRow, id: Option<Cell>) -> Result<(), Failure> {
        let id_index = self.id_index();
        let Some(rows) = &mut self.rows else { return write_value(message.value) };

        let priority = self.shows_priority.then(|| message.cells[0].clone());
        let mut cells: Vec<_> = priority.into_iter().chain(message.into_cells()).take(self.columns).collect();
        if let Some(id) = id {
            cells.insert(id_index, id);
        }
        rows.push(cells)
    }

    /// As [`Rows::finish`].
    pub(crate) fn finish(self) -> Result<(), Failure> {
        self.rows.map_or(Ok(()), Rows::finish)
    }
}

/// Prints a value and a newline: unchanged on a pipe, and escaped on a terminal.
fn write_value(value: Bytes) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    let value = if out.is_terminal() { Cell::Bytes(value).shown().into() } else { value };
    out.write_all(&value).and_then(|()| writeln!(out)).map_err(Failure::from_stdout)
}
