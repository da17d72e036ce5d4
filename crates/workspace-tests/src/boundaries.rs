//! Layering rule: a crate may depend only on crates below it, and the core on no library for I/O, time or randomness.

use std::io;

use crate::{Finding, Workspace};

/// Every crate, lowest first, and the crates that it may depend on. `ARCHITECTURE.md` gives the reasons.
///
/// Test code may use any crate below its own.
pub const ARROWS: &[(&str, &[&str])] = &[
    ("util", &[]),
    ("text", &[]),
    ("types", &[]),
    ("calendar", &[]),
    ("admin-api", &[]),
    ("transport", &["text"]),
    ("lossyfs", &["util"]),
    ("history", &["text"]),
    ("wire", &["types"]),
    ("client", &["util", "types", "wire", "transport", "history"]),
    ("delivery", &["types"]),
    ("shard", &["types", "delivery"]),
    ("calls", &["types", "admin-api", "wire", "shard"]),
    ("pipeline", &["types", "wire", "shard", "calls"]),
    ("replica", &["types"]),
    ("storage", &["util", "types"]),
    ("node", &["util", "types", "calendar", "admin-api", "wire", "delivery", "shard", "calls", "replica", "storage"]),
    ("schema", &[]),
    ("service", &["types", "calendar", "admin-api", "wire", "shard", "calls", "pipeline", "schema"]),
    ("http", &["text", "types", "admin-api", "delivery", "shard", "calls", "service"]),
    ("sqs", &["types", "admin-api", "shard", "calls", "service", "http"]),
    ("native", &["types", "admin-api", "transport", "wire", "shard", "calls", "pipeline", "service"]),
    ("amqp", &["types", "admin-api", "transport", "wire", "shard", "calls", "pipeline", "service"]),
    ("management", &["admin-api", "shard", "calls", "service", "http", "amqp"]),
    ("console", &[]),
    (
        "server",
        &[
            "util",
            "text",
            "types",
            "admin-api",
            "wire",
            "delivery",
            "shard",
            "replica",
            "storage",
            "node",
            "service",
            "http",
            "sqs",
            "native",
            "amqp",
            "management",
            "console",
            "transport",
        ],
    ),
    ("check", &["text", "history"]),
    (
        "sim",
        &[
            "util",
            "types",
            "admin-api",
            "wire",
            "delivery",
            "shard",
            "replica",
            "storage",
            "calls",
            "pipeline",
            "node",
            "amqp",
            "history",
            "check",
        ],
    ),
    ("testbed", &["util", "admin-api", "client", "history", "check"]),
    ("outbox", &["util", "text", "wire", "transport"]),
    (
        "mortarmq",
        &[
            "util",
            "text",
            "types",
            "calendar",
            "admin-api",
            "wire",
            "transport",
            "client",
            "amqp",
            "server",
            "history",
            "check",
            "sim",
            "testbed",
            "outbox",
        ],
    ),
    ("torture", &["util", "types", "admin-api", "wire", "client", "history", "check", "lossyfs", "testbed"]),
    ("workspace-tests", &[]),
];

/// The crates that take inputs and return outputs. They share one `clippy.toml`.
pub const PURE_CRATES: &[&str] = &["delivery", "shard", "calls", "pipeline", "replica", "node"];

/// Libraries that a pure crate may use only in tests. Clippy can ban an item, but not a whole crate.
const IMPURE_LIBRARIES: &[&str] =
    &["chrono", "fastrand", "getrandom", "hashbrown", "libc", "rand", "rayon", "rustix", "tokio"];

/// Checks every crate's manifest, and that `ARCHITECTURE.md` mentions the crate.
///
/// # Errors
/// When a manifest cannot be read.
pub fn check(workspace: &Workspace) -> io::Result<Vec<Finding>> {
    let architecture = workspace.read("ARCHITECTURE.md").unwrap_or_default();
    let mut findings = Vec::new();
    for name in workspace.crate_names()? {
        let file = format!("crates/{name}/Cargo.toml");
        findings.extend(check_manifest(&name, &file, &workspace.read(&file)?));
        if !architecture.contains(&format!("| `{name}` |")) {
            findings.push(Finding::in_file(&file, format!("crate {name} has no row in ARCHITECTURE.md")));
        }
    }
    Ok(findings)
}

/// Checks one manifest against the table.
#[must_use]
pub fn check_manifest(crate_name: &str, file: &str, manifest: &str) -> Vec<Finding> {
    let Some(allowed) = allowed(crate_name) else {
        return vec![Finding::in_file(file, format!("crate {crate_name} is unknown: {ADD_IT}"))];
    };
    let table = match manifest.parse::<toml::Table>() {
        Ok(table) => table,
        Err(error) => return vec![Finding::in_file(file, format!("invalid TOML: {error}"))],
    };

    let mut findings = Vec::new();
    for (section, package) in dependencies(&table) {
        if section == "dependencies" && is_impure(crate_name, package) {
            findings.push(Finding::in_file(
                file,
                format!("{crate_name} must not use {package}, which the simulator cannot control"),
            ));
        }

        let Some(dependency) = our_crate(package) else { continue };
        let Some(rank) = rank(dependency) else {
            findings.push(Finding::in_file(file, format!("{section}: crate {dependency} is unknown: {ADD_IT}")));
            continue;
        };

        let points_up = Some(rank) >= self::rank(crate_name);
        let is_listed = allowed.contains(&dependency) || section == "dev-dependencies";
        if points_up {
            findings.push(Finding::in_file(
                file,
                format!("{section}: the dependency {crate_name} → {dependency} points to a higher layer"),
            ));
        } else if !is_listed {
            let allowed = allowed.join(", ");
            let text = format!(
                "{section}: the dependency {crate_name} → {dependency} is not in the table (allowed: {allowed})"
            );
            findings.push(Finding::in_file(file, text));
        }
    }
    findings
}

fn is_impure(crate_name: &str, package: &str) -> bool {
    // `storage` calls the system only through `std` and `rustix`, which its `clippy.toml` confines to `Disk`.
    if crate_name == "storage" {
        return package == "libc";
    }
    PURE_CRATES.contains(&crate_name) && IMPURE_LIBRARIES.contains(&package)
}

fn allowed(crate_name: &str) -> Option<&'static [&'static str]> {
    ARROWS.iter().find(|(name, _)| *name == crate_name).map(|(_, allowed)| *allowed)
}

fn rank(crate_name: &str) -> Option<usize> {
    ARROWS.iter().position(|(name, _)| *name == crate_name)
}

/// The manifest section and package name of each dependency, even if it is renamed. Includes target tables.
fn dependencies(manifest: &toml::Table) -> Vec<(&'static str, &str)> {
    let mut tables = vec![manifest];
    if let Some(targets) = manifest.get("target").and_then(toml::Value::as_table) {
        tables.extend(targets.values().filter_map(toml::Value::as_table));
    }

    let mut found = Vec::new();
    for table in tables {
        for section in ["dependencies", "dev-dependencies", "build-dependencies"] {
            let Some(dependencies) = table.get(section).and_then(toml::Value::as_table) else { continue };
            for (key, value) in dependencies {
                let package = value.get("package").and_then(toml::Value::as_str).unwrap_or(key);
                found.push((section, package));
            }
        }
    }
    found
}

/// The directory name of a package, if it is a workspace crate.
fn our_crate(package: &str) -> Option<&str> {
    if package == "mortarmq" {
        return Some(package);
    }
    package.strip_prefix("mortarmq-")
}

const ADD_IT: &str = "add it to ARCHITECTURE.md and crates/workspace-tests/src/boundaries.rs";
