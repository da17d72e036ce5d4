//! The runbooks as HTML pages, so that the console's links work without a network and match the binary's version.
//!
//! `runbooks/` is a symbolic link to the documentation, which `cargo package` replaces with the files.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd, html};

macro_rules! runbooks {
    ($($name:literal),+) => { &[$(($name, include_str!(concat!("../runbooks/", $name, ".md")))),+] };
}

const RUNBOOKS: &[(&str, &str)] = runbooks![
    "RB-1-quorum-lost",
    "RB-2-quarantine",
    "RB-3-crash",
    "RB-4-disk-full",
    "RB-5-lost-disk",
    "RB-6-link-lags",
    "RB-7-change-stalls",
    "RB-8-majority-lost",
    "RB-9-shard-stops",
    "RB-10-task-fails"
];

/// Renders the runbook with this file name, given without its extension.
pub(crate) fn page(name: &str) -> Option<String> {
    let (_, markdown) = RUNBOOKS.iter().find(|(found, _)| *found == name)?;
    let mut body = String::new();
    html::push_html(&mut body, with_local_links(Parser::new_ext(markdown, Options::ENABLE_TABLES)));
    // A keyboard can scroll a wide command only if it can focus it.
    let body = body.replace("<pre>", r#"<pre tabindex="0">"#);
    Some(include_str!("runbook.html").replace("{title}", name).replace("{body}", &body))
}

/// Keeps the links to other runbooks. The rest of the manual is not in the binary, so a link to it becomes the name of its page.
fn with_local_links<'a>(events: impl Iterator<Item = Event<'a>>) -> impl Iterator<Item = Event<'a>> {
    let mut instead_of_end = None;
    events.filter_map(move |event| match event {
        Event::Start(Tag::Link { link_type, dest_url, title, id }) => {
            let file = dest_url.split('#').next().unwrap_or_default();
            if let Some(name) = file.strip_suffix(".md").filter(|name| name.starts_with("RB-")) {
                return Some(Event::Start(Tag::Link { link_type, dest_url: name.to_owned().into(), title, id }));
            }
            let page = file.rsplit('/').next().unwrap_or_default();
            instead_of_end = Some(if page.is_empty() { String::new() } else { format!(" ({page} in the manual)") });
            None
        }
        Event::End(TagEnd::Link) => Some(instead_of_end.take().map_or(event, |text| Event::Text(text.into()))),
        _ => Some(event),
    })
}

#[cfg(test)]
mod tests {
    use super::page;

    #[test]
    fn every_runbook_is_served_and_links_only_to_pages_that_are() {
        let files = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/runbooks")).expect("the directory");
        let names = files.map(|file| file.expect("an entry").file_name().into_string().expect("UTF-8"));
        let mut links = 0;
        for name in names.filter(|name| name != "README.md") {
            let html = page(name.trim_end_matches(".md")).unwrap_or_else(|| panic!("{name} is not embedded"));
            let (_, main) = html.split_once("<main").expect("the template has a main element");
            for link in main.split("href=\"").skip(1) {
                assert!(link.split('"').next().and_then(page).is_some(), "{name}: {link}");
                links += 1;
            }
        }
        assert!(links > 0);
        assert!(page("RB-1-quorum-lost").expect("a page").contains("read-only (cluster.md in the manual)."));
    }
}
