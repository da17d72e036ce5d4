//! Checks the docs against the binary: runs the transcripts of the README, the tour and the guides and compares their
//! output, and runs every command in the runbooks.
//!
//! Each page gets a new node and runs from top to bottom on a terminal. A command must succeed unless the page then
//! shows its exit status with `echo $?`. Where a page shows output, it must match, except for times, ids, commit
//! indexes, durations and the whitespace between columns. In a line of JSON, `...` stands for omitted fields.
//! In a command, `HANDLE` stands for the receipt handle that was printed last.

use std::io::Read;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use crate::support::{Broker, mortarmq, terminal};

const DEFAULT_HTTP: &str = "http://127.0.0.1:7191";

/// A command on a page, and the output shown below it.
#[derive(Debug)]
struct Step {
    /// The page, line and command, for failure messages.
    location: String,
    command: String,
    output: Vec<String>,
}

fn repository() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// The pages in a directory of the repository.
fn pages_in(directory: &str) -> Vec<String> {
    let entries = std::fs::read_dir(repository().join(directory)).expect("the directory exists");
    entries.map(|entry| format!("{directory}/{}", entry.expect("an entry").file_name().display())).collect()
}

/// The `$` lines in a page's `console` blocks and indented blocks.
fn steps(page: &str) -> Vec<Step> {
    let text = std::fs::read_to_string(repository().join(page)).expect("the page exists");
    let mut found: Vec<Step> = Vec::new();
    let mut is_in_fence = false;
    for (index, line) in text.lines().enumerate() {
        if line.trim_start().starts_with("```") {
            is_in_fence = line.trim_start() == "```console";
            continue;
        }
        if let Some(command) = line.trim_start().strip_prefix("$ ").filter(|_| is_in_fence || line.starts_with("    "))
        {
            let location = format!("{page}:{}: {command}", index + 1);
            found.push(Step { location, command: command.to_owned(), output: Vec::new() });
        } else if let Some(step) = found.last_mut().filter(|_| is_in_fence) {
            step.output.push(line.to_owned());
        }
    }
    found
}

/// Replaces the values that vary between runs, and collapses whitespace.
fn normalize(line: &str) -> String {
    let mut words: Vec<&str> = Vec::new();
    for word in line.split_whitespace() {
        let is_time = word.len() == 24 && word.ends_with('Z') && word.as_bytes()[10] == b'T';
        let is_id = matches!(word.len(), 16 | 36) && word.bytes().all(|byte| byte.is_ascii_hexdigit() || byte == b'-');
        let is_number = word.bytes().all(|byte| byte.is_ascii_digit());
        words.push(match words.last().copied().unwrap_or_default() {
            _ if is_time => "TIME",
            _ if is_id => "ID",
            // The column after the time in a trace, and `at commit index 38`.
            "TIME" | "index" if is_number => "N",
            "in" if word.contains('.') => "SECONDS",
            _ => word,
        });
    }
    words.join(" ")
}

fn normalize_all(text: &str) -> Vec<String> {
    text.lines().map(normalize).filter(|line| !line.is_empty()).collect()
}

/// Whether a line on a page matches a printed line.
fn shows(shown: &str, printed: &str) -> bool {
    let Some((first, rest)) = shown.split_once("...").filter(|_| shown.starts_with('{')) else {
        return shown == printed;
    };
    let find = |text: Option<_>, part| Some(str::split_once(text?, part)?.1);
    rest.split("...").fold(printed.strip_prefix(first), find).is_some()
}

/// The arguments of each `mortarmq` command in a runbook.
pub(crate) fn runbook_commands(name: &str) -> Vec<Vec<String>> {
    let arguments = |step: &Step| step.command.split(' ').skip(1).map(str::to_owned).collect();
    steps(&format!("docs/operating/runbooks/{name}.md")).iter().map(arguments).collect()
}

/// A node, and a shell that has the binary on its path.
struct Terminal {
    broker: Broker,
    directory: tempfile::TempDir,
    last_code: i32,
}

impl Terminal {
    fn open() -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let bin = directory.path().join("bin");
        std::fs::create_dir(&bin).expect("a directory");
        std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_mortarmq"), bin.join("mortarmq")).expect("a link");
        Self { broker: Broker::start(&directory.path().join("data")), directory, last_code: 0 }
    }

    /// Runs a command line and returns what it printed. Its exit status goes to `last_code`.
    fn run(&mut self, line: &str) -> String {
        let (mut ours, theirs) = terminal();
        let line = line.replace(DEFAULT_HTTP, &self.broker.http_addr);
        let mut command = Command::new("bash");
        for (key, value) in mortarmq().get_envs() {
            match value {
                Some(value) => command.env(key, value),
                None => command.env_remove(key),
            };
        }
        let directory = self.directory.path();
        let path = format!("{}:{}", directory.join("bin").display(), std::env::var("PATH").expect("a path"));
        command.args(["-c", &format!("(exit {}); {line}", self.last_code)]).env("PATH", path).current_dir(directory);
        command.env("MORTARMQ_SERVER", &self.broker.client_addr).env("MORTARMQ_ADMIN", &self.broker.admin_addr);
        command.env("no_proxy", "*");
        command.stdin(Stdio::null()).stdout(theirs.try_clone().expect("a descriptor")).stderr(theirs);
        let mut child = command.spawn().expect("bash starts");
        // Closes our copies of the child's side, so that the read ends (with an error) when the command exits.
        drop(command);
        let mut printed = Vec::new();
        let _ = ours.read_to_end(&mut printed);
        let status = child.wait().expect("bash exits");
        self.last_code = status.code().or(status.signal().map(|signal| 128 + signal)).expect("a code or a signal");
        String::from_utf8(printed).expect("text").replace("\r\n", "\n")
    }

    /// Compares the start of the node's banner with the page, which shows the default addresses.
    fn assert_banner(&self, step: &Step) {
        let banner = self.broker.banner().join("\n").replace(&self.broker.client_addr, "127.0.0.1:7188");
        let banner = banner.replace(&self.broker.admin_addr, "http://127.0.0.1:7190");
        let banner = banner.replace(&self.broker.http_addr, DEFAULT_HTTP);
        let found = normalize_all(&banner.replace(&self.broker.data_dir(), "./data"));
        let expected = normalize_all(&step.output.join("\n"));
        // On other ports, the suggested commands have an extra flag.
        let is_same =
            |(expected, found): (&String, &String)| found == expected || found.starts_with(&format!("{expected} --"));
        let matches = found.len() >= expected.len() && expected.iter().zip(&found).all(is_same);
        assert!(matches, "{}\nshows {expected:#?}\nprints {found:#?}", step.location);
    }
}

fn run_transcript(steps: &[Step]) {
    let mut terminal = Terminal::open();
    let mut is_killed = false;
    let mut handle = String::new();
    for (index, step) in steps.iter().enumerate() {
        match step.command.as_str() {
            "kill -9 PID" => {
                terminal.broker.kill();
                is_killed = true;
            }
            "mortarmq serve" => {
                if std::mem::take(&mut is_killed) {
                    terminal.broker.restart();
                }
                terminal.assert_banner(step);
            }
            command => {
                let printed = terminal.run(&command.replace("HANDLE", &handle));
                if let Some((_, rest)) = printed.split_once(r#""receipt_handle":""#) {
                    handle = rest.chars().take_while(|character| *character != '"').collect();
                }
                let may_fail = steps.get(index + 1).is_some_and(|next| next.command == "echo $?");
                assert!(terminal.last_code == 0 || may_fail, "{}\nfails: {printed}", step.location);
                if !step.output.is_empty() {
                    let (found, shown) = (normalize_all(&printed), normalize_all(&step.output.join("\n")));
                    let matches = found.len() == shown.len() && shown.iter().zip(&found).all(|(a, b)| shows(a, b));
                    assert!(matches, "{}\nshows {shown:#?}\nprints {found:#?}", step.location);
                }
            }
        }
    }
}

#[test]
fn the_transcripts_show_what_the_binary_prints() {
    let pages = [
        ["README.md", "docs/start.md", "docs/operating/autoscaling.md"].map(str::to_owned).to_vec(),
        pages_in("docs/guides"),
    ]
    .concat();
    let transcripts: Vec<_> = pages.iter().map(|page| steps(page)).filter(|steps| !steps.is_empty()).collect();
    assert!(transcripts.len() >= 7, "only {} pages have a transcript", transcripts.len());
    transcripts.iter().for_each(|steps| run_transcript(steps));
}

#[test]
#[ignore = "slow"]
fn every_command_in_the_runbooks_succeeds() {
    let mut count = 0;
    // Two runbooks need a cluster, so the tests in `cluster` follow them.
    let needs_cluster = |page: &String| page.contains("/RB-7-") || page.contains("/RB-8-");
    for page in pages_in("docs/operating/runbooks").into_iter().filter(|page| !needs_cluster(page)) {
        let mut terminal = Terminal::open();
        let printed = terminal.run(
            "mortarmq topics create orders --partitions 1 && mortarmq topics create NAME \
             && mortarmq pub orders x --count 6 --key anna && mortarmq sub orders --group billing --count 2 \
             && mortarmq backup BACKUP",
        );
        assert_eq!(terminal.last_code, 0, "{printed}");
        // `serve` runs until it is stopped. Other tests cover it.
        for step in steps(&page).iter().filter(|step| !step.command.starts_with("mortarmq serve")) {
            let line = step.command.replace("DATA_DIR", &terminal.broker.data_dir());
            let is_restore = line.starts_with("mortarmq restore");
            let is_offline = is_restore || line.starts_with("mortarmq verify");
            if is_offline {
                assert_eq!(terminal.broker.stop(), Some(0), "{page}");
            }
            if is_restore {
                std::fs::remove_dir_all(terminal.broker.data_dir()).expect("the data is lost");
            }
            let printed = terminal.run(&line);
            if is_offline {
                terminal.broker.restart();
            }
            // `doctor` may report findings about the machine that runs the test.
            let code = terminal.last_code;
            let is_fine = code == 0 || (line.starts_with("mortarmq doctor") && code == 1);
            assert!(is_fine, "{}\nexits with {code}: {printed}", step.location);
            for (command, text) in
                [("verify", "no damage"), ("balance", "balanced at commit index"), ("leader get", "quorum_state")]
            {
                let applies = line.starts_with(&format!("mortarmq {command}"));
                assert!(!applies || printed.contains(text), "{}\nprints {printed}", step.location);
            }
            count += 1;
        }
    }
    assert!(count >= 10, "only {count} commands ran");
}
