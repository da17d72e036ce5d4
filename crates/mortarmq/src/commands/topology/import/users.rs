//! Suggests a `users create` command for each user, because a password hash of RabbitMQ is of no use here.

use std::fmt::Write as _;

use fancy_regex::Regex;
use mortarmq_amqp::Vhost;
use mortarmq_amqp::topology::STANDARD_EXCHANGES;
use mortarmq_wire::names::{NameKind, check_name};

use super::Report;
use super::definitions::{Definitions, Object, Permission};
use crate::output::shell_word;

/// One command per user. The permissions that it lacks are reported.
pub(super) fn commands(file: &Definitions, report: &mut Report) -> Vec<String> {
    let mut commands = Vec::new();
    for user in &file.users {
        let permissions = file.permissions.iter().filter(|permission| permission.user == user.name);
        let mut flags: String = permissions.map(|permission| grant_flags(file, permission, report)).collect();
        if flags.is_empty() {
            flags += " --no-grants";
        }

        let subject = format!("user {:?}", user.name);
        if !user.limits.is_empty() {
            report.unsupported(&subject, "a user has no limits on connections or channels");
        }

        if user.tags.to_string().contains("administrator") {
            report.warn(format!("{subject} is an administrator: for full access, add --grant-admin"));
        }

        let mut name = user.name.as_str();
        if name.starts_with('-') || check_name(NameKind::Group, name.as_bytes()).is_err() {
            report.warn(format!("{subject} needs a new name, made of letters, digits, dots, hyphens and underscores"));
            name = "NAME";
        }
        commands.push(format!("mortarmq users create {name}{flags}"));
    }
    commands
}

fn grant_flags(file: &Definitions, permission: &Permission, report: &mut Report) -> String {
    let Permission { user, vhost, configure, write, read } = permission;
    let subject = super::subject("user", user, Some(vhost));
    let may_write = |name: &str| Regex::new(write).is_ok_and(|regex| regex.is_match(name).unwrap_or(false));

    let mut flags = String::new();
    for (flag, expression) in [("--create", configure), ("--produce", write), ("--consume", read)] {
        let Some(patterns) = Vhost::new(vhost).ok().and_then(|vhost| patterns(&vhost, expression)) else {
            report.warn(format!("{subject}: {expression} is no list of names or prefixes; add {flag} yourself"));
            continue;
        };
        for pattern in patterns {
            if flag == "--produce" && !may_write("amq.default") && !keeps_produce(file, permission, &pattern, report) {
                continue;
            }
            let _ = write!(flags, " {flag} {}", shell_word(pattern.as_ref()));
        }
    }

    if may_write("amq.default") && !may_write("any name") {
        report.warn(format!("{subject}: for the default exchange, add --produce for each queue that it publishes to"));
    }
    flags
}

/// Decides whether to suggest a `produce` pattern for a user that may not use the default exchange, and warns about it.
///
/// In RabbitMQ, such a user can only bind the queues that it may write to. Here the same grant would let it publish to them.
fn keeps_produce(file: &Definitions, permission: &Permission, pattern: &str, report: &mut Report) -> bool {
    let Ok(vhost) = Vhost::new(&permission.vhost) else { return false };
    let start = pattern.strip_suffix('*');
    let covers = |name: &str| {
        let stored = vhost.qualify(name);
        start.map_or(stored == pattern, |start| stored.starts_with(start))
    };
    let covers_any = |objects: &[Object]| {
        objects.iter().any(|object| object.vhost.as_ref() == Some(&permission.vhost) && covers(&object.name))
    };

    let has_exchange = covers_any(&file.exchanges) || STANDARD_EXCHANGES.iter().any(|(name, _)| covers(name));
    let has_queue = covers_any(&file.queues) || covers("amq.gen-");
    let subject = super::subject("user", &permission.user, Some(&permission.vhost));
    let flag = format!("--produce {}", shell_word(pattern.as_ref()));

    if has_queue && !has_exchange {
        report.warn(format!(
            "{subject}: {flag} is left out, because it would allow publishing to queues; to bind a queue that it has \
             not declared, the user must own it: mortarmq topics set QUEUE owner=USER"
        ));
        return false;
    }

    if has_queue || !has_exchange || start.is_some() {
        report.warn(format!("{subject}: unlike in RabbitMQ, {flag} also allows publishing to queues that match it"));
    }
    true
}

/// The grant patterns for a regular expression such as `^(orders|jobs\..*)$`, or `None` if it is more complex.
///
/// They never allow more than it does: a dot stands for itself, and a missing `^` is assumed.
fn patterns(vhost: &Vhost, expression: &str) -> Option<Vec<String>> {
    if matches!(expression, "" | "^$") {
        return Some(Vec::new());
    }
    let Some((head, rest)) = expression.split_once('(') else {
        return expression.split('|').map(|branch| pattern(vhost, branch)).collect();
    };

    let (group, tail) = rest.split_once(')')?;
    if tail.starts_with(['*', '+']) || head.ends_with('\\') {
        return None;
    }
    group.trim_start_matches("?:").split('|').map(|branch| pattern(vhost, &format!("{head}{branch}{tail}"))).collect()
}

fn pattern(vhost: &Vhost, branch: &str) -> Option<String> {
    let mut literal = String::new();
    let mut rest = branch.trim_start_matches('^').chars();
    loop {
        match rest.as_str() {
            "" | ".*" | ".*$" | ".+" | ".+$" if literal.is_empty() => return Some(vhost.pattern()),
            "" | ".*" | ".*$" => return Some(format!("{}*", vhost.qualify(&literal))),
            "$" if !literal.is_empty() => return Some(vhost.qualify(&literal)),
            _ => {}
        }

        match rest.next()? {
            '\\' => literal.push(rest.next().filter(char::is_ascii_punctuation)?),
            special if "^$*+?()[]{}|".contains(special) => return None,
            plain => literal.push(plain),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Vhost, patterns};

    #[test]
    fn only_names_and_prefixes_become_grants() {
        let convert = |expression| Some(patterns(&Vhost::new("v").unwrap(), expression)?.join(" "));
        for (expression, expected) in [
            ("", ""),
            ("^$", ""),
            (".*", "@v:*"),
            ("^a b$|^c", "@v:a~20b @v:c*"),
            (r"^(?:orders|jobs\..*)$", "@v:orders @v:jobs.*"),
            (r"^a\*$", "@v:a~2A"),
        ] {
            assert_eq!(convert(expression).as_deref(), Some(expected), "{expression}");
        }

        for expression in [r"^a\.*$", r"^a\d$", "^(?!amq).*", ".*-eu$", "^(a.)*$", "^(a)(b)$", "^{username}-.*"] {
            assert_eq!(convert(expression), None, "{expression}");
        }
    }
}
