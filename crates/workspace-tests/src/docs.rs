//! Checks that documentation links resolve, and that no file mentions a path specific to the author's machine.

use std::fs;
use std::io;

use pulldown_cmark::{Event, LinkType, Options, Parser, Tag};

use crate::{Finding, Workspace};

/// The pages outside `docs/` and `clients/` whose links are checked.
const PAGES: &[&str] = &["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md"];

/// Checks the relative links of every page in the repository. A missing top-level page is also a finding.
///
/// # Errors
/// When a page cannot be read.
pub fn check_links(workspace: &Workspace) -> io::Result<Vec<Finding>> {
    let files = workspace.repository_files()?;
    let mut findings = Vec::new();
    for page in PAGES.iter().filter(|page| !files.iter().any(|file| file == *page)) {
        findings.push(Finding::in_file(page, "the page is missing".to_owned()));
    }
    let is_page = |file: &&String| {
        PAGES.contains(&file.as_str())
            || ((file.starts_with("docs/") || file.starts_with("clients/"))
                && file.rsplit_once('.').is_some_and(|x| x.1 == "md"))
    };
    for page in files.iter().filter(is_page) {
        for (line, target) in links(&workspace.read(page)?) {
            if let Some(text) = broken(workspace, page, &target) {
                findings.push(Finding::at(page, line, format!("link {target}: {text}")));
            }
        }
    }
    Ok(findings)
}

/// Checks that no file of the repository mentions a path on the author's machine.
///
/// # Errors
/// When a file cannot be read.
pub fn check_places(workspace: &Workspace) -> io::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for file in workspace.repository_files()? {
        let bytes = fs::read(workspace.path(&file))?;
        for (line, place) in places(&String::from_utf8_lossy(&bytes)) {
            let text = format!("mentions {place}, a path that exists only on the author's machine");
            findings.push(Finding::at(&file, line, text));
        }
    }
    Ok(findings)
}

/// The relative and in-page links of a Markdown text, with their line numbers. Ignores code.
#[must_use]
pub fn links(markdown: &str) -> Vec<(usize, String)> {
    let line_of = |offset: usize| markdown[..offset].matches('\n').count() + 1;
    let mut found = Vec::new();
    for (event, span) in parser(markdown).into_offset_iter() {
        // A link by reference is checked once, at its definition.
        if let Event::Start(Tag::Link { link_type, dest_url, .. } | Tag::Image { link_type, dest_url, .. }) = event
            && link_type == LinkType::Inline
        {
            found.push((line_of(span.start), dest_url.into_string()));
        }
    }
    for (_, definition) in parser(markdown).reference_definitions().iter() {
        found.push((line_of(definition.span.start), definition.dest.to_string()));
    }

    found.retain(|(_, target)| !["http://", "https://", "mailto:"].iter().any(|start| target.starts_with(start)));
    found
}

/// The forbidden paths that a text mentions, with their line numbers.
#[must_use]
pub fn places(text: &str) -> Vec<(usize, String)> {
    let mut found = Vec::new();
    for (index, line) in text.lines().enumerate() {
        for place in forbidden_places() {
            let starts_path = |at: usize| {
                let before = line[..at].chars().next_back();
                // A directory of the same name inside another path does not count. A path that starts with `..` always does.
                place.starts_with("..") || !before.is_some_and(|c| c.is_alphanumeric() || "._-/".contains(c))
            };
            if line.match_indices(&place).any(|(at, _)| starts_path(at)) {
                found.push((index + 1, place));
            }
        }
    }
    found
}

/// The forbidden paths, built from pieces so that this file does not contain them.
fn forbidden_places() -> Vec<String> {
    vec![["/wo", "rk/"].concat(), ["../sha", "red"].concat(), ["/tmp", "/mq"].concat(), ["/ro", "ot/"].concat()]
}

fn parser(markdown: &str) -> Parser<'_> {
    Parser::new_ext(markdown, Options::ENABLE_TABLES)
}

/// The reason why a page's link is broken, if it is.
fn broken(workspace: &Workspace, page: &str, target: &str) -> Option<String> {
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let Some(file) = resolve(page, path) else {
        return Some("points outside the repository".to_owned());
    };
    let full = workspace.path(&file);
    if !full.exists() {
        return Some(format!("{file} does not exist"));
    }
    if anchor.is_empty() {
        return None;
    }
    let text = fs::read_to_string(&full).ok()?;
    let is_there = anchors(&text).iter().any(|heading| heading == anchor);
    (!is_there).then(|| format!("{file} has no heading #{anchor}"))
}

/// Resolves a page's link to a path relative to the root; `None` if it points outside the root.
fn resolve(page: &str, target: &str) -> Option<String> {
    if target.is_empty() {
        return Some(page.to_owned());
    }
    let mut parts: Vec<&str> = page.split('/').collect();
    parts.pop();
    for part in target.split('/') {
        match part {
            "" | "." => {}
            ".." => {
                parts.pop()?;
            }
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// The anchors of a page's headings, as GitHub generates them.
fn anchors(markdown: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for (event, span) in parser(markdown).into_offset_iter() {
        if matches!(event, Event::Start(Tag::Heading { .. })) {
            let heading = markdown[span].trim_start_matches('#').trim().to_lowercase();
            let kept = heading.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
            anchors.push(kept.map(|c| if c == ' ' { '-' } else { c }).collect());
        }
    }
    anchors
}
