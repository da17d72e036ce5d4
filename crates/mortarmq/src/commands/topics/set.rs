//! `topics set NAME KEY=VALUE …`.

use mortarmq_admin_api::{Committed, GroupView, GroupsView, TopicView};

use crate::admin::{Admin, AdminArgs, Route};
use crate::errors::Failure;
use crate::output::RowArgs;
use crate::settings::{self, Setting};

/// Change a topic's settings
///
/// Group settings reach every group that does not set its own; warnings name both kinds. `KEY=unset` returns to the cluster
/// default or the preset. `partitions` can only increase. An admin transfers the topic with `owner=NAME` alone, or removes its
/// owner with `owner=`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq topics set orders retention_ms=1d retention_bytes=1GiB")]
pub(crate) struct Args {
    /// Topic name
    name: String,
    /// Settings to change
    #[arg(value_name = "KEY=VALUE", required = true, value_parser = settings::parse_change)]
    settings: Vec<Setting>,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Prints the new value of each given setting.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let route = Route { path: &["v1", "topics", &args.name], query: &[] };
    let body = settings::to_object(&args.settings)?;
    let admin = Admin::new(&args.admin)?;
    let groups = || admin.get::<GroupsView>(Route { path: &["v1", "topics", &args.name, "groups"], query: &[] });

    // The change itself reports any error that matters.
    let before = groups().ok();
    let Committed::<TopicView> { view: mut changed, mut warnings, .. } =
        admin.patch_of_topic(&args.name, route, &body)?;
    warnings.extend(before.zip(groups().ok()).and_then(|(before, after)| changed_groups(&before, &after)));

    changed.settings.insert("owner".to_owned(), changed.summary.owner.into());
    settings::print(&changed.settings, &warnings, &args.settings, args.rows)
}

/// Names the groups that have followed the topic, because the change may have been meant only for later ones.
fn changed_groups(before: &GroupsView, after: &GroupsView) -> Option<String> {
    let has_changed = |new: &&GroupView| {
        before.groups.iter().any(|old| old.stats.group == new.stats.group && old.settings != new.settings)
    };
    let names: Vec<_> = after.groups.iter().filter(has_changed).map(|group| group.stats.group.as_str()).collect();

    (!names.is_empty()).then(|| format!("the change also applies to these existing groups: {}", names.join(", ")))
}
