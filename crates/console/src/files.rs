//! The files of `web/`, embedded in the binary.

pub(crate) const PAGE: &str = include_str!("../web/index.html");

/// The file at this path below `web/`.
pub(crate) fn find(path: &str) -> Option<&'static str> {
    FILES.iter().find(|(found, _)| *found == path).map(|(_, text)| *text)
}

macro_rules! files {
    ($($path:literal,)+) => { &[$(($path, include_str!(concat!("../web/", $path)))),+] };
}

/// Everything that the page loads.
const FILES: &[(&str, &str)] = files![
    "components/balance.js",
    "components/chart.js",
    "components/create.js",
    "components/error-groups.js",
    "components/findings.js",
    "components/form.js",
    "components/group.js",
    "components/header.js",
    "components/keys.js",
    "components/live-search.js",
    "components/message.js",
    "components/names.js",
    "components/nodes.js",
    "components/problems.js",
    "components/search.js",
    "components/settings-form.js",
    "components/settle.js",
    "components/shards.js",
    "components/timeline.js",
    "components/topic-frame.js",
    "components/topic-removal.js",
    "components/values.js",
    "components/waiting.js",
    "components/widgets.js",
    "components/workers.js",
    "icon.svg",
    "jobs/actions.js",
    "jobs/bulk-all.js",
    "jobs/bulk.js",
    "jobs/children.js",
    "jobs/columns.js",
    "jobs/filter.js",
    "jobs/find.js",
    "jobs/limits.js",
    "jobs/list.js",
    "jobs/listing.js",
    "jobs/output-tail.js",
    "jobs/output.js",
    "jobs/progress.js",
    "jobs/publish.js",
    "jobs/retry-from.js",
    "jobs/saved.js",
    "jobs/schedule-dialogs.js",
    "jobs/signals.js",
    "jobs/start-worker.js",
    "jobs/states.js",
    "jobs/status.js",
    "jobs/steps.js",
    "jobs/tabs.js",
    "lib/amqp-properties.js",
    "lib/api.js",
    "lib/bytes.js",
    "lib/dom.js",
    "lib/format.js",
    "lib/live.js",
    "lib/names.js",
    "lib/paging.js",
    "lib/rates.js",
    "lib/search.js",
    "lib/session.js",
    "lib/trail.js",
    "lib/urls.js",
    "main.js",
    "pages/bindings.js",
    "pages/connections.js",
    "pages/dead-letter.js",
    "pages/dead-letters.js",
    "pages/exchanges.js",
    "pages/group.js",
    "pages/jobs.js",
    "pages/message.js",
    "pages/messages.js",
    "pages/overview.js",
    "pages/schedules.js",
    "pages/settings.js",
    "pages/shards.js",
    "pages/sign-in.js",
    "pages/snippets.js",
    "pages/task.js",
    "pages/tasks.js",
    "pages/topic.js",
    "pages/topics.js",
    "pages/users.js",
    "pages/workers.js",
    "routing/bindings.js",
    "routing/dialogs.js",
    "routing/publish.js",
    "styles/base.css",
    "styles/components.css",
    "styles/operations.css",
    "styles/tables.css",
    "tasks/figures.js",
    "tasks/workers.js",
    "users/dialogs.js",
    "users/grants.js",
];

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn list(root: &Path, folder: &Path) -> Vec<String> {
        let paths = std::fs::read_dir(folder).expect("a directory").map(|entry| entry.expect("an entry").path());
        let relative = |path: &Path| path.strip_prefix(root).expect("below the root").display().to_string();
        paths.flat_map(|path| if path.is_dir() { list(root, &path) } else { vec![relative(&path)] }).collect()
    }

    #[test]
    fn every_file_is_embedded() {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("web");
        let mut missing = list(&root, &root);
        missing.retain(|path| super::find(path).is_none());
        missing.sort();
        assert_eq!(missing, ["index.html"]);
    }
}
