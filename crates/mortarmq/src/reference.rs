//! Generates pages of docs/reference from the code, and checks the other pages that must agree with the code.
//!
//! `MORTARMQ_WRITE_DOCS=1 cargo test --bin mortarmq reference` regenerates the pages. Without the variable, a page that
//! differs fails the test, so the code and the pages cannot drift apart.

mod commands;
mod configuration;
mod errors;
mod examples;
mod metrics;
mod settings;

use std::path::PathBuf;

/// Resolves a path relative to the repository root.
fn file(path: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}

/// The Markdown files under a directory of the repository, at every depth.
fn pages_under(directory: &str) -> Vec<String> {
    let mut pages = Vec::new();
    for entry in std::fs::read_dir(file(directory)).expect("the directory is readable") {
        let entry = entry.expect("the directory is readable");
        let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
        if entry.path().is_dir() {
            pages.extend(pages_under(&path));
        } else if path.ends_with(".md") {
            pages.push(path);
        }
    }
    pages
}

fn read(path: &str) -> String {
    std::fs::read_to_string(file(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Asserts that a page equals the generated text, or rewrites it if `MORTARMQ_WRITE_DOCS` is set.
fn holds(path: &str, page: &str) {
    if std::env::var_os("MORTARMQ_WRITE_DOCS").is_some() {
        std::fs::write(file(path), page).expect("the repository is writable");
        return;
    }
    let found = read(path);
    let differs = found.lines().zip(page.lines()).find(|(found, wanted)| found != wanted);
    assert!(
        found == page,
        "{path} is out of date, first difference: {differs:?}; regenerate it with MORTARMQ_WRITE_DOCS=1"
    );
}

/// Escapes text for a Markdown table cell.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('\n', " ")
}
