//! The command tree and its dispatcher.

use crate::commands::{
    backup, balance, bench, bench_baseline, broker, check, completion, config, connections, context, defaults, demo,
    dlq, doctor, exchanges, explain, groups, hash_password, hash_token, history, init, jobs, leader, local_cluster,
    man, members, outbox, peek, publish, restore, schedules, schemas, serve, shards, sim, soak, sqs_key, subscribe,
    tasks, top, topics, topology, trace, users, verify, version, workers,
};
use crate::errors::Failure;

/// A durable message broker that accounts for every message
#[derive(Debug, clap::Parser)]
#[command(name = "mortarmq", version, disable_help_subcommand = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    Serve(serve::Args),
    LocalCluster(local_cluster::Args),
    Init(init::Args),
    #[command(subcommand)]
    Config(config::Command),
    HashToken(hash_token::Args),
    SqsKey(sqs_key::Args),
    HashPassword(hash_password::Args),
    #[command(subcommand)]
    Context(context::Command),
    #[command(subcommand)]
    Topics(topics::Command),
    #[command(subcommand)]
    Groups(groups::Command),
    #[command(subcommand)]
    Exchanges(exchanges::Command),
    #[command(subcommand)]
    Schemas(schemas::Command),
    #[command(subcommand)]
    Schedules(schedules::Command),
    #[command(subcommand)]
    Users(users::Command),
    #[command(subcommand)]
    Connections(connections::Command),
    #[command(subcommand)]
    Topology(topology::Command),
    Pub(publish::Args),
    Sub(subscribe::Args),
    Peek(peek::Args),
    Tasks(tasks::Args),
    Workers(workers::Args),
    #[command(subcommand)]
    Jobs(jobs::Command),
    #[command(subcommand)]
    Dlq(dlq::Command),
    #[command(subcommand)]
    Outbox(outbox::Command),
    Trace(trace::Args),
    Balance(balance::Args),
    Top(top::Args),
    #[command(subcommand)]
    Defaults(defaults::Command),
    #[command(subcommand)]
    Broker(broker::Command),
    #[command(subcommand)]
    Leader(leader::Command),
    #[command(subcommand)]
    Members(members::Command),
    #[command(subcommand)]
    Shards(shards::Command),
    Backup(backup::Args),
    Restore(restore::Args),
    Doctor(doctor::Args),
    Verify(verify::Args),
    #[command(subcommand)]
    History(history::Command),
    Check(check::Args),
    Sim(sim::Args),
    Explain(explain::Args),
    Bench(Box<bench::Args>),
    #[command(hide = true)]
    BenchFloor(bench_baseline::Args),
    Soak(soak::Args),
    Demo(demo::Args),
    Completion(completion::Args),
    Man(man::Args),
    /// Print the binary and wire protocol versions
    #[command(after_help = "Examples:\n  mortarmq version")]
    Version,
}

/// Other names of commands, at any depth, as users of other brokers type them.
pub(crate) const ALIASES: &[(&str, &[&str])] = &[
    ("pub", &["publish", "produce"]),
    ("sub", &["consume", "subscribe"]),
    ("jobs", &["job"]),
    ("topics", &["topic"]),
    ("groups", &["group"]),
    ("exchanges", &["exchange"]),
    ("list", &["ls"]),
    ("delete", &["rm"]),
    ("remove", &["rm"]),
    ("describe", &["info"]),
    ("status", &["info"]),
];

/// The command tree, with aliases.
pub(crate) fn command() -> clap::Command {
    with_aliases(<Cli as clap::CommandFactory>::command())
}

fn with_aliases(command: clap::Command) -> clap::Command {
    let aliases = ALIASES.iter().find(|(name, _)| *name == command.get_name()).map_or(&[][..], |(_, aliases)| aliases);
    command.visible_aliases(aliases).mut_subcommands(with_aliases)
}

impl Cli {
    /// Runs the selected command.
    ///
    /// # Errors
    /// The command's failure.
    pub(crate) fn run(self) -> Result<(), Failure> {
        match self.command {
            Command::Serve(args) => serve::run(args),
            Command::Init(args) => init::run(&args),
            Command::Config(command) => config::run(&command),
            Command::HashToken(args) => hash_token::run(&args),
            Command::SqsKey(args) => sqs_key::run(&args),
            Command::HashPassword(args) => hash_password::run(&args),
            Command::Context(command) => context::run(command),
            Command::Topics(command) => topics::run(&command),
            Command::Groups(command) => groups::run(&command),
            Command::Exchanges(command) => exchanges::run(&command),
            Command::Schemas(command) => schemas::run(&command),
            Command::Schedules(command) => schedules::run(&command),
            Command::Users(command) => users::run(&command),
            Command::Connections(command) => connections::run(&command),
            Command::Pub(args) => publish::run(args),
            Command::Sub(args) => subscribe::run(&args),
            Command::Peek(args) => peek::run(&args),
            Command::Dlq(command) => dlq::run(&command),
            Command::Tasks(args) => tasks::run(&args),
            Command::Workers(args) => workers::run(&args),
            Command::Jobs(command) => jobs::run(&command),
            Command::Outbox(command) => outbox::run(command),
            Command::Trace(args) => trace::run(&args),
            Command::Balance(args) => balance::run(&args),
            Command::Defaults(command) => defaults::run(&command),
            Command::Broker(command) => broker::run(&command),
            Command::Leader(command) => leader::run(&command),
            Command::Shards(command) => shards::run(&command),
            Command::Members(command) => members::run(&command),
            Command::Backup(args) => backup::run(&args),
            Command::Restore(args) => restore::run(&args),
            Command::Doctor(args) => doctor::run(&args),
            Command::Verify(args) => verify::run(&args),
            Command::History(command) => history::run(&command),
            Command::Check(args) => check::run(&args),
            Command::Sim(args) => sim::run(&args),
            Command::Explain(args) => explain::run(&args),
            Command::Bench(args) => bench::run(&args),
            Command::BenchFloor(args) => bench_baseline::run(&args),
            Command::Soak(args) => soak::run(&args),
            Command::Demo(args) => demo::run(&args),
            Command::Completion(args) => completion::run(&args),
            Command::LocalCluster(args) => local_cluster::run(&args),
            Command::Topology(command) => topology::run(&command),
            Command::Top(args) => top::run(&args),
            Command::Man(args) => man::run(&args),
            Command::Version => version::run(),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_two_arguments_of_a_command_share_a_name() {
        super::command().debug_assert();
    }
}
