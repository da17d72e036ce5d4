//! Lists the things that outlive a deleted user.

use std::collections::BTreeSet;

use crate::admin::Admin;
use crate::commands::exchanges::{self, bindings};
use crate::commands::schedules;
use crate::errors::Failure;
use crate::output::{note, warn};

/// Prints the user's topics, exchanges and schedules on stderr, with the bindings and links that lead to them.
///
/// A binding or link records no creator, so the owner of its destination stands in for that.
pub(super) fn print(admin: &Admin, user: &str) -> Result<(), Failure> {
    let is_own = |owner: Option<&str>| owner == Some(user);
    let mut lines = Vec::new();
    let mut owned = BTreeSet::new();

    let topics = admin.topics()?;
    for topic in topics.iter().filter(|topic| is_own(topic.owner.as_deref()) && !topic.name.starts_with('$')) {
        owned.insert(("topic", topic.name.as_str()));
        lines.push(format!("topic {}", topic.name));
        lines.extend(topic.parent.iter().map(|parent| format!("link from topic {parent} to topic {}", topic.name)));
    }

    let exchanges = exchanges::fetch_all(admin)?;
    for exchange in exchanges.iter().filter(|exchange| is_own(exchange.owner.as_deref())) {
        owned.insert(("exchange", exchange.name.as_str()));
        lines.push(format!("exchange {}", exchange.name));
    }

    for source in exchanges.iter().filter(|_| !owned.is_empty()) {
        for binding in bindings::fetch_all(admin, &source.name)? {
            let (kind, name) = bindings::destination(&binding);
            if owned.contains(&(kind, name)) {
                lines.push(format!("binding from exchange {} to {kind} {name}, key {:?}", source.name, binding.key));
            }
        }
    }

    for schedule in schedules::fetch_all(admin)? {
        if is_own(schedule.owner.as_deref()) {
            lines.push(format!("schedule {} of topic {}, which keeps publishing", schedule.name, schedule.topic));
        }
    }

    if !lines.is_empty() {
        warn(format_args!("these outlive the user, and a later credential named {user:?} inherits them:"));
        lines.iter().for_each(|line| note(format_args!("  {line}")));
    }
    Ok(())
}
