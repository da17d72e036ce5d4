//! Prints rows with fixed columns as TSV, a table or JSON.

use std::io::{IsTerminal, Write};

use super::{Cell, json_line};
use crate::errors::{Failure, unless_pipe_closed};

/// Output format flags.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct RowArgs {
    /// Print one JSON object per row
    #[arg(long, short)]
    pub(crate) json: bool,
    /// Print the column names as the first TSV line
    #[arg(long)]
    pub(crate) header: bool,
}

/// Prints rows on stdout, or to any writer in tests.
///
/// # Invariants
/// 1. Every row has as many cells as there are columns.
/// 2. A row of TSV or JSON, and of a streamed table, is flushed before `push` returns.
pub(crate) struct Rows<W: Write = std::io::Stdout> {
    out: W,
    columns: Vec<&'static str>,
    /// The number of leading columns that TSV has.
    tsv_columns: usize,
    form: Form,
    widths: Vec<usize>,
    held: Vec<Vec<Cell>>,
    has_heading: bool,
    /// Whether a closed stdout ends the command. Otherwise the rows are discarded, and its exit code still counts.
    needs_reader: bool,
}

enum Form {
    Tsv {
        heading: bool,
    },
    Json,
    /// Buffered until `finish`, so that each column fits its widest cell.
    Table,
    /// Printed row by row; columns widen as needed.
    StreamedTable,
    /// A Markdown table.
    Markdown,
}

impl Rows {
    /// For a result that is available all at once.
    pub(crate) fn listed(columns: &'static [&'static str], args: RowArgs) -> Self {
        Self::on_stdout(columns, args, Form::Table).even_if_unread()
    }

    /// For rows that arrive over time.
    pub(crate) fn streamed(columns: &'static [&'static str], args: RowArgs) -> Self {
        Self::on_stdout(columns, args, Form::StreamedTable)
    }

    /// Prints a Markdown table, whether or not stdout is a terminal.
    pub(crate) fn markdown(columns: &'static [&'static str]) -> Self {
        Self::new(std::io::stdout(), columns, Form::Markdown)
    }

    fn on_stdout(columns: &'static [&'static str], args: RowArgs, table: Form) -> Self {
        let out = std::io::stdout();
        let form = if args.json {
            Form::Json
        } else if out.is_terminal() {
            table
        } else {
            Form::Tsv { heading: args.header }
        };
        Self::new(out, columns, form)
    }
}

impl<W: Write> Rows<W> {
    /// Prints an aligned table to a writer.
    pub(crate) fn table(out: W, columns: &[&'static str]) -> Self {
        Self::new(out, columns, Form::Table)
    }

    /// Leaves the later columns out of TSV, where a shell's `read` would append them to the last field that a script knows.
    pub(crate) fn with_tsv_columns(self, tsv_columns: usize) -> Self {
        Self { tsv_columns, ..self }
    }

    /// Inserts a column, before the first row.
    pub(super) fn with_column(mut self, index: usize, name: &'static str) -> Self {
        self.columns.insert(index, name);
        Self { needs_reader: self.needs_reader, ..Self::new(self.out, &self.columns, self.form) }
    }

    /// Lets the command go on if the reader closes stdout.
    pub(crate) fn even_if_unread(self) -> Self {
        Self { needs_reader: false, ..self }
    }

    fn new(out: W, columns: &[&'static str], form: Form) -> Self {
        let widths = columns.iter().map(|column| column.len()).collect();
        Self {
            out,
            columns: columns.to_vec(),
            tsv_columns: columns.len(),
            form,
            widths,
            held: Vec::new(),
            has_heading: false,
            needs_reader: true,
        }
    }

    /// Prints a row.
    ///
    /// # Errors
    /// [`Failure::PipeClosed`] if the reader closed stdout.
    /// # Panics
    /// If the number of cells differs from the number of columns.
    pub(crate) fn push(&mut self, row: Vec<Cell>) -> Result<(), Failure> {
        assert_eq!(row.len(), self.columns.len(), "row does not match the columns {:?}", self.columns);
        match self.form {
            Form::Json => self.write(&json_line(row, &self.columns)),
            Form::Tsv { heading } => {
                self.write_tsv_heading(heading)?;
                let fields: Vec<_> = row[..self.tsv_columns].iter().map(Cell::shown).collect();
                self.write(&format!("{}\n", fields.join("\t")))
            }
            Form::StreamedTable => self.write_aligned(&[row]),
            Form::Markdown => {
                let fields: Vec<_> = row.iter().map(|cell| cell.shown().replace('|', "\\|")).collect();
                let heading = self.take_markdown_heading();
                self.write(&format!("{heading}| {} |\n", fields.join(" | ")))
            }
            Form::Table => {
                self.held.push(row);
                Ok(())
            }
        }
    }

    /// As [`Self::push`], for a row of which only the first `known` cells were read. JSON omits the others, because `null` would say
    /// that they are empty.
    pub(crate) fn push_partial(&mut self, row: Vec<Cell>, known: usize) -> Result<(), Failure> {
        match self.form {
            Form::Json => self.write(&json_line(row.into_iter().take(known), &self.columns)),
            Form::Tsv { .. } | Form::StreamedTable | Form::Markdown | Form::Table => self.push(row),
        }
    }

    /// Prints any buffered rows, and the header if there were no rows.
    ///
    /// # Errors
    /// [`Failure::PipeClosed`] if the reader closed stdout.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        match self.form {
            Form::Json => Ok(()),
            Form::Tsv { heading } => self.write_tsv_heading(heading),
            Form::Markdown => {
                let heading = self.take_markdown_heading();
                self.write(&heading)
            }
            Form::Table | Form::StreamedTable => {
                let rows = std::mem::take(&mut self.held);
                self.write_aligned(&rows)
            }
        }
    }

    /// Prints a last row and finishes.
    pub(crate) fn finish_with(mut self, row: Vec<Cell>) -> Result<(), Failure> {
        self.push(row)?;
        self.finish()
    }

    /// As [`Self::finish`], for a table that another one follows. On a terminal, an empty line separates them.
    pub(crate) fn finish_before_another(self) -> Result<(), Failure> {
        let is_table = self.is_table();
        self.finish()?;
        if is_table { writeln!(std::io::stdout()).map_err(Failure::from_stdout) } else { Ok(()) }
    }

    /// Whether the output is a table for a terminal.
    pub(crate) const fn is_table(&self) -> bool {
        matches!(self.form, Form::Table | Form::StreamedTable)
    }

    fn write_tsv_heading(&mut self, wanted: bool) -> Result<(), Failure> {
        if !wanted || std::mem::replace(&mut self.has_heading, true) {
            return Ok(());
        }
        let columns = self.columns[..self.tsv_columns].join("\t");
        self.write(&format!("{columns}\n"))
    }

    /// Returns the header on the first call and an empty string afterward.
    fn take_markdown_heading(&mut self) -> String {
        if std::mem::replace(&mut self.has_heading, true) {
            return String::new();
        }
        format!("| {} |\n|{}\n", self.columns.join(" | "), "---|".repeat(self.columns.len()))
    }

    fn write_aligned(&mut self, rows: &[Vec<Cell>]) -> Result<(), Failure> {
        let shown: Vec<Vec<String>> = rows.iter().map(|row| row.iter().map(Cell::shown).collect()).collect();
        for row in &shown {
            for (width, text) in self.widths.iter_mut().zip(row) {
                *width = (*width).max(text.chars().count());
            }
        }
        let mut text = String::new();
        if !std::mem::replace(&mut self.has_heading, true) {
            let is_right = |column: usize| rows.first().is_some_and(|row| row[column].is_number());
            text = format!("{}\n", console::style(self.line(&self.columns, is_right).trim_end()).bold());
        }
        for (row, cells) in shown.iter().zip(rows) {
            text.push_str(&self.line(row, |column| cells[column].is_number()));
        }
        self.write(&text)
    }

    fn line<T: AsRef<str>>(&self, texts: &[T], is_right: impl Fn(usize) -> bool) -> String {
        let mut line = String::new();
        for (column, (text, width)) in texts.iter().zip(&self.widths).enumerate() {
            let text = text.as_ref();
            let padding = " ".repeat(width.saturating_sub(text.chars().count()));
            let gap = if column == 0 { "" } else { "  " };
            line.push_str(gap);
            if is_right(column) {
                line.push_str(&padding);
                line.push_str(text);
            } else {
                line.push_str(text);
                line.push_str(&padding);
            }
        }
        format!("{}\n", line.trim_end())
    }

    fn write(&mut self, text: &str) -> Result<(), Failure> {
        let written = self.out.write_all(text.as_bytes()).and_then(|()| self.out.flush()).map_err(Failure::from_stdout);
        if self.needs_reader { written } else { unless_pipe_closed(written) }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::io::Write;

    use bytes::Bytes;

    use super::{Form, Rows};
    use crate::errors::Failure;
    use crate::output::Cell;

    const COLUMNS: &[&str] = &["partition", "key", "value"];

    fn printed(form: Form) -> String {
        let mut out = Vec::new();
        let mut rows = Rows::new(&mut out, COLUMNS, form);
        let bytes = |bytes: &'static [u8]| Cell::Bytes(Bytes::from_static(bytes));
        rows.push(vec![Cell::Number(7), bytes(b"k1"), bytes(b"tab\there")]).expect("a vector takes all");
        rows.push(vec![Cell::Number(12), bytes(b""), bytes(b"\xff")]).expect("a vector takes all");
        rows.finish().expect("a vector takes all");
        String::from_utf8(out).expect("rows are text")
    }

    #[test]
    fn tsv_has_one_line_per_row_and_a_heading_only_when_asked() {
        assert_eq!(printed(Form::Tsv { heading: false }), "7\tk1\ttab\\there\n12\t\t\\xff\n");
        assert_eq!(printed(Form::Tsv { heading: true }), "partition\tkey\tvalue\n7\tk1\ttab\\there\n12\t\t\\xff\n");
    }

    #[test]
    fn json_has_one_object_per_line_with_the_columns_as_keys() {
        assert_eq!(
            printed(Form::Json),
            "{\"partition\":7,\"key\":\"k1\",\"value\":\"tab\\there\"}\n\
             {\"partition\":12,\"key\":\"\",\"value_base64\":\"/w==\"}\n"
        );
    }

    #[test]
    fn table_is_aligned_with_numbers_to_the_right() {
        console::set_colors_enabled(false);
        let expected = "partition  key  value\n        7  k1   tab\\there\n       12       \\xff\n";
        assert_eq!(printed(Form::Table), expected);
        assert_eq!(printed(Form::StreamedTable), expected);
    }

    #[test]
    fn markdown_is_a_table_whose_cells_cannot_end_it() {
        let mut out = Vec::new();
        let mut rows = Rows::new(&mut out, &["n", "text"], Form::Markdown);
        rows.push(vec![Cell::Number(7), Cell::Text("a|b".to_owned())]).expect("a vector takes all");
        rows.push(vec![Cell::Number(8), Cell::Absent]).expect("a vector takes all");
        rows.finish().expect("a vector takes all");
        assert_eq!(String::from_utf8(out).expect("text"), "| n | text |\n|---|---|\n| 7 | a\\|b |\n| 8 | - |\n");
    }

    #[test]
    fn streamed_rows_are_out_before_the_next_comes() {
        /// Counts flushes.
        struct Flushes(u32);
        impl Write for Flushes {
            fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
                Ok(bytes.len())
            }
            fn flush(&mut self) -> std::io::Result<()> {
                self.0 += 1;
                Ok(())
            }
        }
        for form in [Form::Tsv { heading: false }, Form::Json, Form::StreamedTable] {
            let mut flushes = Flushes(0);
            let mut rows = Rows::new(&mut flushes, &["n"], form);
            rows.push(vec![Cell::Number(1)]).expect("nothing fails");
            rows.push(vec![Cell::Number(2)]).expect("nothing fails");
            assert_eq!(flushes.0, 2);
        }
    }

    #[test]
    fn closed_pipe_is_told_apart_from_other_failures() {
        /// Fails like a pipe whose reader has exited.
        struct Closed;
        impl Write for Closed {
            fn write(&mut self, _: &[u8]) -> std::io::Result<usize> {
                Err(std::io::ErrorKind::BrokenPipe.into())
            }
            fn flush(&mut self) -> std::io::Result<()> {
                Ok(())
            }
        }
        let failure = Rows::new(Closed, &["n"], Form::Json).push(vec![Cell::Absent]);
        assert_matches!(failure, Err(Failure::PipeClosed));
    }
}
