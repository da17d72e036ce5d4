//! Fits the table of `top` to the terminal.

use std::io::Write;

use super::COLUMNS;
use crate::errors::Failure;
use crate::output::{Cell, Rows, one_line};

/// A column that is shown.
struct Column {
    index: usize,
    width: usize,
}

/// Overwrites the screen in one write, so that it does not flicker.
pub(super) fn draw(title: &str, rows: &[Vec<Cell>]) -> Result<(), Failure> {
    let (height, width) = console::Term::stdout().size();
    // Clearing the rest of a full line would erase its last character.
    let width = usize::from(width).max(2) - 1;
    let shown = &rows[..rows.len().min(usize::from(height).saturating_sub(FRAME_LINES))];
    let columns = fit(shown, width);

    let mut text = format!("{}\n\n", one_line(title)).into_bytes();
    let mut table = Rows::table(&mut text, &columns.iter().map(|column| COLUMNS[column.index]).collect::<Vec<_>>());
    for row in shown {
        table.push(columns.iter().map(|column| shorten(&row[column.index], column.width)).collect())?;
    }
    table.finish()?;
    if shown.len() < rows.len() {
        text.extend(format!("and {} more\n", rows.len() - shown.len()).bytes());
    }

    let mut lines = String::new();
    for line in String::from_utf8_lossy(&text).lines() {
        let fits = console::measure_text_width(line) <= width;
        lines += &console::truncate_str(line, width, if fits { "" } else { "~" });
        lines += "\x1b[K\n";
    }
    let mut out = std::io::stdout();
    write!(out, "\x1b[H{lines}\x1b[J").and_then(|()| out.flush()).map_err(Failure::from_stdout)
}

/// Drops minor columns, and then shortens the names, until the table fits.
fn fit(rows: &[Vec<Cell>], width: usize) -> Vec<Column> {
    let widest = |index: usize| rows.iter().map(|row| row[index].shown().len()).fold(COLUMNS[index].len(), usize::max);
    let mut columns: Vec<_> = (0..COLUMNS.len()).map(|index| Column { index, width: widest(index) }).collect();

    // One long name must not displace all the numbers.
    let name_width = (width / 4).max(NAME_WIDTH_MIN);
    for minor in MINOR_FIRST {
        let excess: usize = columns[..2].iter().map(|name| name.width.saturating_sub(name_width)).sum();
        if total_width(&columns) - excess > width {
            columns.retain(|column| COLUMNS[column.index] != minor);
        }
    }

    for _ in width..total_width(&columns) {
        let longer = usize::from(columns[1].width > columns[0].width);
        columns[longer].width = (columns[longer].width - 1).max(NAME_WIDTH_MIN);
    }
    columns
}

fn total_width(columns: &[Column]) -> usize {
    columns.iter().map(|column| column.width + GAP).sum::<usize>() - GAP
}

/// Cuts the middle out of a long name, because related names tend to differ at one end.
fn shorten(cell: &Cell, width: usize) -> Cell {
    match cell {
        Cell::Text(name) if name.len() > width && name.is_ascii() => {
            Cell::Text(format!("{}~{}", &name[..width / 2], &name[name.len() - (width - 1) / 2..]))
        }
        other => other.clone(),
    }
}

const MINOR_FIRST: [&str; 6] = ["produced_per_s", "dlq", "in_flight", "consumers", "acked_per_s", "state"];
/// The length of the headings `topic` and `group`.
const NAME_WIDTH_MIN: usize = 5;
const GAP: usize = 2;
/// The title, an empty line, the header, the count of hidden rows, and the cursor's line.
const FRAME_LINES: usize = 5;
