//! `topology import`: converts RabbitMQ's definitions into a topology file, without a broker.

mod convert;
mod definitions;
mod policies;
mod users;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::Write as _;
use std::path::PathBuf;

use self::definitions::Definitions;
use crate::errors::Failure;
use crate::output::{note, one_line, warn};

/// Arguments of `topology import`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// RabbitMQ's definitions in JSON, or - for stdin
    #[arg(value_parser = mortarmq_text::path::expand)]
    file: PathBuf,
    /// Print the file without the parts that cannot be converted
    #[arg(long)]
    skip_unsupported: bool,
    /// Accept this x- argument without effect, as amqp_ignored_arguments does; repeatable
    #[arg(long = "ignore-argument", value_name = "NAME")]
    ignored_arguments: Vec<String>,
    /// Vhost of the objects that name none, as in an export of one vhost
    #[arg(long, value_name = "NAME")]
    default_vhost: Option<String>,
}

/// Everything that the topology file does not reproduce.
#[derive(Default)]
struct Report {
    unsupported: BTreeSet<String>,
    warnings: BTreeSet<String>,
}

impl Report {
    fn unsupported(&mut self, subject: &str, cause: impl Display) {
        self.unsupported.insert(format!("{subject}: {cause}"));
    }

    fn warn(&mut self, warning: impl Into<String>) {
        self.warnings.insert(warning.into());
    }
}

/// Prints the topology on stdout, and the report on stderr.
pub(super) fn run(args: &Args) -> Result<(), Failure> {
    let (name, text) = crate::values::file_or_stdin(&args.file, super::FILE_BYTES_MAX)?;
    let mut file = Definitions::parse(&text).map_err(|cause| {
        Failure::arguments(format!("{name}: {cause}"), "export them: rabbitmqctl export_definitions definitions.json")
    })?;

    let mut report = Report::default();
    fill_vhosts(&mut file, args.default_vhost.clone(), &mut report);
    let topology = convert::topology(&file, &args.ignored_arguments, &mut report);
    let commands = users::commands(&file, &mut report);
    report_other_sections(&file, &mut report);

    if !commands.is_empty() {
        note(format_args!("password hashes cannot be converted; create the users again:\n  {}", commands.join("\n  ")));
    }
    for warning in &report.warnings {
        warn(warning);
    }
    for problem in &report.unsupported {
        note(format_args!("cannot convert {}", one_line(problem)));
    }

    // An incomplete file must not reach an `apply` at the other end of a pipe.
    if !report.unsupported.is_empty() && !args.skip_unsupported {
        let what = format!("parts of {name} cannot be converted, so no topology was printed");
        return Err(Failure::local(what, "change them in the file, or leave them out with --skip-unsupported"));
    }
    std::io::stdout().write_all(topology.to_toml().as_bytes()).map_err(Failure::from_stdout)
}

/// Gives every object a vhost.
fn fill_vhosts(file: &mut Definitions, given: Option<String>, report: &mut Report) {
    let default = given.or(file.original_vhost_name.take());
    let vhosts = (file.queues.iter_mut().chain(&mut file.exchanges).map(|object| &mut object.vhost))
        .chain(file.bindings.iter_mut().map(|binding| &mut binding.vhost))
        .chain(file.policies.iter_mut().map(|policy| &mut policy.vhost))
        .chain(file.parameters.iter_mut().map(|parameter| &mut parameter.vhost));

    for vhost in vhosts.filter(|vhost| vhost.is_none()) {
        if default.is_none() {
            report.warn("objects that name no vhost are put in /; choose another with --default-vhost");
        }
        *vhost = Some(default.as_deref().unwrap_or("/").to_owned());
    }
}

/// Reports the sections that have no counterpart. It quotes no values, because those of shovels contain passwords.
fn report_other_sections(file: &Definitions, report: &mut Report) {
    for parameter in file.parameters.iter().filter(|parameter| parameter.component != OPERATOR_POLICY) {
        let subject = subject(&parameter.component, &parameter.name, parameter.vhost.as_deref());
        report.unsupported(&subject, NO_COUNTERPART);
    }
    for parameter in &file.global_parameters {
        if !CLUSTER_LABELS.contains(&parameter.name.as_str()) {
            report.unsupported(&subject("global parameter", &parameter.name, None), NO_COUNTERPART);
        }
    }

    for permission in &file.topic_permissions {
        let subject = format!("the topic permission of user {:?} on {:?}", permission.user, permission.exchange);
        report.unsupported(&subject, "a grant covers all routing keys of an exchange");
    }
    for (name, section) in &file.others {
        if section[0].is_object() || (name == "limits" && section.as_object().is_some_and(|all| !all.is_empty())) {
            report.unsupported(&subject("section", name, None), NO_COUNTERPART);
        }
    }
}

/// Names an object as RabbitMQ knows it.
fn subject(kind: &str, name: &str, vhost: Option<&str>) -> String {
    match vhost {
        None | Some("/") => format!("{kind} {name:?}"),
        Some(vhost) => format!("{kind} {name:?} in vhost {vhost:?}"),
    }
}

const OPERATOR_POLICY: &str = "operator_policy";
const NO_COUNTERPART: &str = "MortarMQ has no counterpart";
/// The global parameters that only describe the old cluster.
const CLUSTER_LABELS: &[&str] =
    &["cluster_name", "cluster_tags", "internal_cluster_id", "imported_definition_hash_value"];
