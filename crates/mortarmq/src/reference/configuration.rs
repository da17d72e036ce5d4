//! docs/reference/configuration.md: every node configuration key.

use mortarmq_server::config::{KEYS, Kind, Status};
use std::fmt::Write as _;

const HEAD: &str = "# Node configuration

A node reads a TOML or JSON file (`mortarmq serve --config FILE`), then the environment, then flags. Later sources win.
The key `data_dir` is `MORTARMQ_DATA_DIR` in the environment and `--data-dir` as a flag; both take lists as JSON.
Sizes and durations take [units](cli.md#values-and-files), such as `64MiB` and `30s`. A relative path in the file starts at
the file's directory, and `~` is the home directory. An unknown key stops the start, and the error suggests the nearest valid key.

`mortarmq init` generates a file, `mortarmq config check FILE` validates one, and `mortarmq config show` prints the
effective values and their sources.

Without `tokens`, `users` or `admin_password`, the client, WebSocket, AMQP, HTTP, SQS and admin listeners accept only loopback addresses, unless
`allow_anonymous` is set. SIGHUP reloads the credentials, `peers` and the TLS files. See also [security](../operating/security.md) and [sizing](../operating/sizing.md).

This page is generated from the code.

| key | default | values | description |
|---|---|---|---|
";

const INITIAL_VALUES: &str = "
## Initial values

Keys marked \"initial value\" apply only at the first start of a cluster or single node. The file and the environment
can also give initial defaults for topic and group [settings](settings.md). Afterward, change these values with
`mortarmq defaults set`; a node configured with a different value logs a warning and ignores it.
";

// A list, not a table: the deployment check takes every table row on the page for a valid key.
const RESERVED: &str = "
## Reserved keys

Setting one of these keys stops the start.

";

fn values(kind: Kind) -> String {
    match kind {
        Kind::Number(low, high) => format!("{low} to {high}"),
        Kind::Bytes(low, high) => format!("{} to {}", size(low), size(high)),
        Kind::Address => "IP:port".to_owned(),
        Kind::AddressOrOff => "IP:port or `off`".to_owned(),
        Kind::Path => "directory".to_owned(),
        Kind::File => "file or `none`".to_owned(),
        Kind::Flag => "`true`, `false`".to_owned(),
        Kind::Choice(names) => names.iter().map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", "),
        Kind::Tokens | Kind::Users | Kind::Origins | Kind::Hosts | Kind::Arguments | Kind::Peers => "list".to_owned(),
        Kind::Url => "URL or `none`".to_owned(),
        Kind::Zone => "name or `none`".to_owned(),
        Kind::Region => "name".to_owned(),
        Kind::Secret(_) | Kind::Password => "string or `none`".to_owned(),
    }
}

/// Formats a size with the largest binary unit that divides it.
fn size(bytes: u64) -> String {
    let units: [(u32, &str); 3] = [(40, "TiB"), (30, "GiB"), (20, "MiB")];
    let unit = units.into_iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    unit.map_or_else(|| bytes.to_string(), |(shift, name)| format!("{}{name}", bytes >> shift))
}

#[test]
fn every_key_is_on_the_page_and_nothing_else() {
    let mut page = HEAD.to_owned();
    for key in KEYS.iter().filter(|key| matches!(key.status, Status::Ready)) {
        let (name, default) = (key.name, key.default);
        let _ = writeln!(page, "| `{name}` | `{default}` | {} | {} |", values(key.kind), super::cell(key.description));
    }
    page += INITIAL_VALUES;
    page += RESERVED;
    for key in KEYS {
        if let Status::Unsupported(reason) = key.status {
            let _ = writeln!(page, "- `{}`: {reason}.", key.name);
        }
    }
    super::holds("docs/reference/configuration.md", &page);
}
