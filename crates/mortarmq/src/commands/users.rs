//! `users`: manages the HTTP users that the cluster stores.

mod leftovers;

use mortarmq_admin_api::{Grant, UserView};
use serde_json::json;

use crate::admin::{Admin, AdminArgs, Method, QueryArgs, Route};
use crate::errors::Failure;
use crate::output::{Cell, RowArgs, Rows, print_result, utc, warn};
use crate::password;
use crate::tokens::{GrantLine, TopicGrantArgs};

/// Create, inspect and manage HTTP users
///
/// These users are stored in the cluster, so a change needs no restart. They take effect only if the configuration has
/// credentials. Users from the configuration cannot be changed here.
#[derive(Debug, clap::Subcommand)]
#[command(after_help = "Examples:\n  mortarmq users create ada --consume orders\n  mortarmq users list")]
pub(crate) enum Command {
    /// Create a user
    ///
    /// Reads the password (8 characters to 72 bytes) from a prompt or from stdin. Prints the user's row, as `list`
    /// does.
    #[command(after_help = "Examples:\n  mortarmq users create shop --produce 'orders.*' < password.txt")]
    Create(GrantedArgs),
    /// List users
    ///
    /// Columns: name, grants, root, source (`cluster` or `configuration`), created, updated.
    #[command(after_help = "Examples:\n  mortarmq users list")]
    List(QueryArgs),
    /// Show a user's grants
    ///
    /// Prints one row per pattern. Columns: action, pattern.
    #[command(after_help = "Examples:\n  mortarmq users describe ada")]
    Describe(UserArgs),
    /// Delete a user
    ///
    /// Prints `deleted`, and warns about the topics, exchanges, bindings and schedules that the user leaves behind.
    #[command(after_help = "Examples:\n  mortarmq users delete ada")]
    Delete {
        #[command(flatten)]
        user: UserArgs,
        #[command(flatten)]
        confirm: crate::confirm::ConfirmArgs,
    },
    /// Replace a user's grants
    ///
    /// Prints the user's row, as `list` does.
    #[command(after_help = "Examples:\n  mortarmq users set-grants ada --consume orders --consume 'audit.*'")]
    SetGrants(GrantedArgs),
    /// Change a user's password
    ///
    /// Reads the password (8 characters to 72 bytes) from a prompt or from stdin. Prints `changed`.
    #[command(after_help = "Examples:\n  mortarmq users set-password ada")]
    SetPassword(UserArgs),
}

/// Arguments of the commands that name one user.
#[derive(Debug, clap::Args)]
pub(crate) struct UserArgs {
    /// User name
    #[arg(value_parser = clap::builder::NonEmptyStringValueParser::new())]
    name: String,
    #[command(flatten)]
    admin: AdminArgs,
    #[command(flatten)]
    rows: RowArgs,
}

/// Arguments of the commands that set a user's grants.
#[derive(Debug, clap::Args)]
pub(crate) struct GrantedArgs {
    #[command(flatten)]
    topics: TopicGrantArgs,
    // Not `--admin` as in `hash-token`: here that flag is the address of the admin API.
    /// Allow all operations; only the root user may grant this
    #[arg(long)]
    grant_admin: bool,
    /// Allow nothing
    #[arg(long, conflicts_with_all = ["produce", "read", "consume", "create", "grant_admin"])]
    no_grants: bool,
    #[command(flatten)]
    user: UserArgs,
}

/// Runs the subcommand.
pub(crate) fn run(command: &Command) -> Result<(), Failure> {
    match command {
        Command::Create(args) => create(args),
        Command::List(args) => list(args),
        Command::Describe(args) => describe(args),
        Command::Delete { user, confirm } => {
            confirm.ask(&format!("Delete user {}", user.name), &user.admin.admin)?;
            delete(user)
        }
        Command::SetGrants(args) => set_grants(args),
        Command::SetPassword(args) => set_password(args),
    }
}

fn create(args: &GrantedArgs) -> Result<(), Failure> {
    let (grants, admin) = (args.grants()?, Admin::new(&args.user.admin)?);
    let body = json!({"username": args.user.name, "password": password::read()?, "grants": grants}).to_string();
    let user = admin.send(Route { path: &["v1", "users"], query: &[] }, Method::Post(&body))?;
    print_users(&[user], args.user.rows)
}

fn list(args: &QueryArgs) -> Result<(), Failure> {
    let users: Vec<UserView> = Admin::new(&args.admin)?.get(Route { path: &["v1", "users"], query: &[] })?;
    print_users(&users, args.rows)
}

fn describe(args: &UserArgs) -> Result<(), Failure> {
    let user: UserView = Admin::new(&args.admin)?.get(Route { path: &["v1", "users", &args.name], query: &[] })?;
    let mut rows = Rows::listed(&["action", "pattern"], args.rows);
    for (action, pattern) in user.grants.iter().flat_map(pairs) {
        rows.push(vec![Cell::Text(action.to_owned()), Cell::text(pattern)])?;
    }
    rows.finish()
}

fn delete(args: &UserArgs) -> Result<(), Failure> {
    let route = Route { path: &["v1", "users", &args.name], query: &[] };
    let admin = Admin::new(&args.admin)?;
    admin.send::<()>(route, Method::Delete)?;
    print_result("deleted", args.rows)?;

    // The user is deleted, so a failure here must not change the exit code.
    if let Err(failure) = leftovers::print(&admin, &args.name) {
        warn(format_args!("cannot list what the user leaves behind: {}", failure.cause()));
    }
    Ok(())
}

fn set_grants(args: &GrantedArgs) -> Result<(), Failure> {
    let body = json!({"grants": args.grants()?}).to_string();
    let route = Route { path: &["v1", "users", &args.user.name, "grants"], query: &[] };
    let user = Admin::new(&args.user.admin)?.send(route, Method::Put(&body))?;
    print_users(&[user], args.user.rows)
}

fn set_password(args: &UserArgs) -> Result<(), Failure> {
    let admin = Admin::new(&args.admin)?;
    let body = json!({"new_password": password::read()?}).to_string();
    admin.send::<()>(Route { path: &["v1", "users", &args.name, "password"], query: &[] }, Method::Put(&body))?;
    print_result("changed", args.rows)
}

impl GrantedArgs {
    /// An empty list must be explicit, so that a forgotten flag does not revoke everything.
    fn grants(&self) -> Result<Vec<GrantLine>, Failure> {
        let grants: Vec<_> = self.topics.lines().chain(self.grant_admin.then(GrantLine::admin)).collect();
        if grants.is_empty() && !self.no_grants {
            return Err(Failure::arguments(
                "the user would have no permissions",
                "pass --produce, --read, --consume or --create with a topic pattern, or --grant-admin, or --no-grants",
            ));
        }
        Ok(grants)
    }
}

fn print_users(users: &[UserView], args: RowArgs) -> Result<(), Failure> {
    let mut rows = Rows::listed(&["name", "grants", "root", "source", "created", "updated"], args);
    // Users from the configuration have no timestamps.
    let time = |ms: u64| if ms == 0 { Cell::Absent } else { Cell::Text(utc(ms)) };
    for user in users {
        let grants = user.grants.iter().flat_map(pairs).map(|(action, pattern)| match pattern {
            Some(pattern) => format!("{action}:{pattern}"),
            None => action.to_owned(),
        });
        rows.push(vec![
            Cell::Text(user.username.clone()),
            Cell::text(grants.reduce(|all, next| format!("{all},{next}")).as_deref()),
            Cell::Text(user.root.to_string()),
            Cell::text(Some(if user.configured { "configuration" } else { "cluster" })),
            time(user.created_at_ms),
            time(user.updated_at_ms),
        ])?;
    }
    rows.finish()
}

/// The action of a grant with each of its patterns. The admin grant has no pattern.
fn pairs(grant: &Grant) -> impl Iterator<Item = (&'static str, Option<&str>)> {
    let patterns = grant.patterns.iter().map(|pattern| Some(pattern.as_str()));
    patterns.chain(grant.patterns.is_empty().then_some(None)).map(|pattern| (grant.action.word(), pattern))
}
