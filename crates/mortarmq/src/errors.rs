//! Command failures: an exit code and two lines on stderr, the error and its remedy.

use std::process::ExitCode;

use mortarmq_wire::names::{NameKind, check_name};
use mortarmq_wire::{ErrorCode, Outcome, Subcode};

use crate::output::{one_line, styled_note};

/// The reason why a command ended early or failed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The reader closed stdout, as with `| head`. Not an error: no message, exit code 0.
    PipeClosed,
    /// A check failed, and the command's output already shows it.
    Verdict,
    /// The error was already logged.
    Logged(Exit),
    /// An error to print on stderr.
    Told(Box<Report>),
}

/// An error message with its remedy and exit code.
#[derive(Debug)]
pub(crate) struct Report {
    exit: Exit,
    /// The broker's error code, if it sent one.
    code: Option<ErrorCode>,
    subcode: Option<Subcode>,
    what: String,
    remedy: String,
}

/// The exit codes other than 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// A check failed, or a local operation did (a directory, a child process).
    Failed = 1,
    /// The arguments are invalid.
    Arguments = 2,
    /// The broker is unreachable, or the outcome of the request is unknown.
    Unknown = 3,
    /// The broker rejected the request; nothing was stored.
    Refused = 4,
}

impl Failure {
    /// Invalid arguments.
    pub(crate) fn arguments(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::told(Exit::Arguments, what, remedy)
    }

    /// The broker is unreachable, or the outcome is unknown.
    pub(crate) fn unreachable(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::told(Exit::Unknown, what, remedy)
    }

    /// The server rejected the request without a known error code.
    pub(crate) fn refused(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::told(Exit::Refused, what, remedy)
    }

    /// A local failure: a directory, a child process, or a check in the demo.
    pub(crate) fn local(what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::told(Exit::Failed, what, remedy)
    }

    /// The broker returned an error. The response's outcome overrides the registry's default for the code (failure rule
    /// 6).
    pub(crate) fn answered(code: ErrorCode, outcome: Outcome, text: &str) -> Self {
        let text = if text.is_empty() { code.meaning() } else { text };
        let exit = match outcome {
            Outcome::Refused => Exit::Refused,
            Outcome::Unknown => Exit::Unknown,
        };
        let remedy = match code {
            // Wire commands always send CONNECT, so this is an admin API request without a token.
            ErrorCode::NotAuthenticated => "pass a token with --token TOKEN or MORTARMQ_TOKEN",
            code => code.remedy(),
        };
        Self::told(exit, format!("{text} ({}, {})", code.name(), told_outcome(outcome)), remedy).with_code(code)
    }

    /// The topic does not exist; `known` lists the existing topics. For an invalid name, the remedy states the naming
    /// rule instead of a `topics create` that would be rejected.
    pub(crate) fn unknown_topic(topic: &str, known: &[String]) -> Self {
        let code = ErrorCode::UnknownTopic.name();
        let create = match check_name(NameKind::Topic, topic.as_bytes()) {
            Ok(name) => format!("create it: mortarmq topics create {name}"),
            Err(rule) => rule.to_string(),
        };
        let remedy = match nearest(topic, known) {
            Some(name) => format!("{create}      (did you mean \"{name}\"?)"),
            None => create,
        };
        let stored = told_outcome(Outcome::Refused);
        Self::told(Exit::Refused, format!("topic \"{topic}\" does not exist ({code}, {stored})"), remedy)
            .with_code(ErrorCode::UnknownTopic)
    }

    /// Logs the failure, so that [`Self::report`] does not print it again.
    pub(crate) fn logged(self) -> Self {
        match self {
            Self::Told(told) => {
                tracing::error!(remedy = told.remedy, "{}", told.what);
                Self::Logged(told.exit)
            }
            other @ (Self::PipeClosed | Self::Verdict | Self::Logged(_)) => other,
        }
    }

    /// Writing to stdout failed.
    pub(crate) fn from_stdout(error: std::io::Error) -> Self {
        if error.kind() == std::io::ErrorKind::BrokenPipe {
            return Self::PipeClosed;
        }
        Self::local(format!("cannot write to stdout: {error}"), "check the file or device that receives the output")
    }

    /// Replaces the remedy.
    pub(crate) fn with_remedy(self, remedy: String) -> Self {
        match self {
            Self::Told(told) => Self::Told(Box::new(Report { remedy, ..*told })),
            other @ (Self::PipeClosed | Self::Verdict | Self::Logged(_)) => other,
        }
    }

    /// The cause; empty if it was already reported.
    pub(crate) fn cause(&self) -> &str {
        if let Self::Told(told) = self { &told.what } else { "" }
    }

    /// Rewrites the cause.
    pub(crate) fn with_cause(self, rewrite: impl FnOnce(&str) -> String) -> Self {
        match self {
            Self::Told(told) => Self::Told(Box::new(Report { what: rewrite(&told.what), ..*told })),
            other @ (Self::PipeClosed | Self::Verdict | Self::Logged(_)) => other,
        }
    }

    /// The broker's error code, if it sent one.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        if let Self::Told(told) = self { told.code } else { None }
    }

    /// The broker's subcode, if it sent one.
    pub(crate) fn subcode(&self) -> Option<Subcode> {
        if let Self::Told(told) = self { told.subcode } else { None }
    }

    pub(crate) fn with_subcode(mut self, subcode: Option<Subcode>) -> Self {
        if let Self::Told(told) = &mut self {
            told.subcode = subcode;
        }
        self
    }

    /// Whether the request may have taken effect.
    pub(crate) fn is_unknown(&self) -> bool {
        matches!(self, Self::Told(told) if told.exit == Exit::Unknown)
    }

    fn with_code(mut self, code: ErrorCode) -> Self {
        if let Self::Told(told) = &mut self {
            told.code = Some(code);
        }
        self
    }

    /// Prints the failure on stderr and returns the exit code.
    pub(crate) fn report(self) -> ExitCode {
        match self {
            Self::PipeClosed => ExitCode::SUCCESS,
            Self::Verdict => ExitCode::from(Exit::Failed as u8),
            Self::Logged(exit) => ExitCode::from(exit as u8),
            told @ Self::Told(_) => told.printed(styled_note).report(),
        }
    }

    /// Passes the failure's lines to `print`, so that [`Self::report`] does not print them again.
    pub(crate) fn printed(self, print: impl Fn(String)) -> Self {
        let Self::Told(told) = self else { return self };
        // Both lines may quote user input or a server response.
        print(format!("{} {}", console::style("error:").for_stderr().red().bold(), one_line(&told.what)));
        print(format!("  {}", one_line(&told.remedy)));
        Self::Logged(told.exit)
    }

    fn told(exit: Exit, what: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::Told(Box::new(Report { exit, code: None, subcode: None, what: what.into(), remedy: remedy.into() }))
    }
}

/// Ignores a closed stdout, for a command whose work and exit code must not depend on its reader.
pub(crate) fn unless_pipe_closed(printed: Result<(), Failure>) -> Result<(), Failure> {
    if matches!(printed, Err(Failure::PipeClosed)) { Ok(()) } else { printed }
}

/// The known name closest to a mistyped one, if any is close enough.
pub(crate) fn nearest<'a>(name: &str, known: &'a [String]) -> Option<&'a str> {
    let lower = name.to_lowercase();
    // A task's topic starts with the name of its app.
    if let Some(task) =
        known.iter().find(|candidate| candidate.strip_suffix(name).is_some_and(|app| app.ends_with('.')))
    {
        return Some(task);
    }

    let distance = |candidate: &str| strsim::damerau_levenshtein(&lower, &candidate.to_lowercase());
    // Allow a third of the characters to differ; a more distant suggestion would mislead.
    let limit = (name.chars().count() / 3).max(1);
    let found = known.iter().map(|candidate| (distance(candidate), candidate)).min()?;
    (found.0 <= limit).then_some(found.1.as_str())
}

const fn told_outcome(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Refused => "nothing was stored",
        Outcome::Unknown => "outcome unknown",
    }
}

/// Formats an error and its causes on one line. Parser errors span several lines, so whitespace is collapsed.
pub(crate) fn chain(error: &dyn std::error::Error) -> String {
    mortarmq_util::error_chain(error).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// The remedy for a request that was rejected because it had no token.
pub(crate) const PASS_A_TOKEN: &str = "this broker requires a token: pass --token or set MORTARMQ_TOKEN";

#[cfg(test)]
mod tests {
    use mortarmq_wire::names::{NameKind, check_name};
    use mortarmq_wire::{ErrorCode, Outcome};

    use super::{Exit, Failure, nearest};

    fn told(failure: Failure) -> (Exit, String, String) {
        let Failure::Told(told) = failure else { panic!("no message: {failure:?}") };
        (told.exit, told.what, told.remedy)
    }

    #[test]
    fn unknown_topic_names_the_command_and_the_nearest_topic() {
        let known = ["orders".to_owned(), "invoices".to_owned()];
        let (exit, what, remedy) = told(Failure::unknown_topic("ordres", &known));
        assert_eq!(exit, Exit::Refused);
        assert_eq!(what, "topic \"ordres\" does not exist (UNKNOWN_TOPIC, nothing was stored)");
        assert_eq!(remedy, "create it: mortarmq topics create ordres      (did you mean \"orders\"?)");
        let (_, _, remedy) = told(Failure::unknown_topic("shipments", &known));
        assert_eq!(remedy, "create it: mortarmq topics create shipments");
        let (_, _, remedy) = told(Failure::unknown_topic("order s", &known));
        let rule = check_name(NameKind::Topic, b"order s").expect_err("a space is not allowed");
        assert!(remedy.starts_with(&rule.to_string()), "{remedy}");
        assert!(remedy.ends_with("(did you mean \"orders\"?)"), "{remedy}");
    }

    #[test]
    fn p2_exit_code_follows_the_outcome_of_the_answer_not_of_the_code() {
        let (exit, what, remedy) =
            told(Failure::answered(ErrorCode::QuorumLost, Outcome::Unknown, "no response from a majority for 5 s"));
        assert_eq!(exit, Exit::Unknown);
        assert_eq!(what, "no response from a majority for 5 s (QUORUM_LOST, outcome unknown)");
        assert_eq!(remedy, ErrorCode::QuorumLost.remedy());
        let (exit, what, _) = told(Failure::answered(ErrorCode::Backpressure, Outcome::Unknown, "stopped"));
        assert_eq!((exit, what.as_str()), (Exit::Unknown, "stopped (BACKPRESSURE, outcome unknown)"));
        let (exit, ..) = told(Failure::answered(ErrorCode::TooLarge, Outcome::Refused, ""));
        assert_eq!(exit, Exit::Refused);
    }

    #[test]
    fn nearest_name_is_near() {
        let known: Vec<String> = ["orders", "order-items", "a"].map(str::to_owned).into();
        assert_eq!(nearest("ordres", &known), Some("orders"));
        assert_eq!(nearest("ORDERS", &known), Some("orders"));
        assert_eq!(nearest("payments", &known), None);
        assert_eq!(nearest("orders", &[]), None);
    }
}
