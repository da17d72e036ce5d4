//! `explain CODE`: prints an error code's meaning and remedy from the error registry.

use std::io::Write;

use mortarmq_wire::{ErrorCode, Outcome, Standing};

use crate::errors::{Failure, nearest};
use crate::output::{Cell, RowArgs, Rows};

/// Show the meaning and remedy of an error code
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:\n  mortarmq explain QUORUM_LOST")]
pub(crate) struct Args {
    /// Error name or number, such as QUORUM_LOST, 0x6001 or 24577
    code: String,
    /// Print one JSON object
    #[arg(long)]
    json: bool,
}

/// Prints the code's registry entry.
pub(crate) fn run(args: &Args) -> Result<(), Failure> {
    let code = find(&args.code).ok_or_else(|| not_found(&args.code))?;
    if args.json {
        return Rows::listed(COLUMNS, RowArgs { json: true, header: false }).finish_with(row(code));
    }
    std::io::stdout().write_all(prose(code).as_bytes()).map_err(Failure::from_stdout)
}

fn find(text: &str) -> Option<ErrorCode> {
    let number = match text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        Some(hex) => u16::from_str_radix(hex, 16).ok(),
        None => text.parse().ok(),
    };
    number.and_then(ErrorCode::from_number).or_else(|| ErrorCode::from_name(text))
}

fn not_found(text: &str) -> Failure {
    let names: Vec<String> = ErrorCode::ALL.iter().map(|code| code.name().to_owned()).collect();
    let remedy = match nearest(text, &names) {
        Some(name) => format!("did you mean {name}?"),
        None => "pass a name such as UNKNOWN_TOPIC or a number such as 0x0008".to_owned(),
    };
    Failure::arguments(format!("unknown error code \"{text}\""), remedy)
}

fn row(code: ErrorCode) -> Vec<Cell> {
    let text = |text: &str| Cell::Text(text.to_owned());
    vec![
        Cell::Number(u64::from(code.number())),
        text(code.name()),
        text(code.outcome().word()),
        text(yes_or_no(code.retry_helps())),
        text(yes_or_no(code.closes())),
        text(code.meaning()),
        text(code.remedy()),
        text(yes_or_no(code.is_reserved())),
    ]
}

fn prose(code: ErrorCode) -> String {
    let outcome = match code.outcome() {
        Outcome::Refused => "refused: nothing was stored or changed, and nothing will be",
        Outcome::Unknown => "unknown: the request may have taken effect, unless the response says refused",
    };
    let standing = match code.standing() {
        Standing::Retired => {
            "  status       retired: this version never produces this code, and its number is not reused\n"
        }
        _ if code.is_reserved() => "  status       reserved: this version never produces this code\n",
        Standing::Client => "",
        Standing::Peer => "  sent to      other nodes, logs and metrics; never to clients\n",
    };
    format!(
        "{} (0x{:04X})\n  meaning      {}\n  outcome      {outcome}\n  retry helps  {}\n  \
         connection   {}\n{standing}  what to do   {}\n",
        code.name(),
        code.number(),
        code.meaning(),
        yes_or_no(code.retry_helps()),
        if code.closes() { "is closed" } else { "stays open" },
        code.remedy(),
    )
}

const fn yes_or_no(answer: bool) -> &'static str {
    if answer { "yes" } else { "no" }
}

const COLUMNS: &[&str] = &["code", "name", "outcome", "retry_helps", "closes", "meaning", "remedy", "reserved"];

#[cfg(test)]
mod tests {
    use mortarmq_wire::{ErrorCode, Standing};

    use super::{find, prose};

    #[test]
    fn code_is_found_by_name_and_by_number_in_both_notations() {
        for text in ["QUORUM_LOST", "quorum_lost", "0x6001", "0X6001", "24577"] {
            assert_eq!(find(text), Some(ErrorCode::QuorumLost), "{text}");
        }
        for text in ["", "0x", "0x60011", "QUORUM", "99999999", "-1"] {
            assert_eq!(find(text), None, "{text}");
        }
    }

    #[test]
    fn prose_says_meaning_outcome_and_remedy_of_every_code() {
        for code in ErrorCode::ALL {
            let prose = prose(*code);
            for part in [code.name(), code.meaning(), code.outcome().word(), code.remedy()] {
                assert!(prose.contains(part), "{prose}");
            }
        }
    }

    #[test]
    fn unused_codes_are_marked() {
        for code in ErrorCode::ALL {
            let is_unused = code.is_reserved() || code.standing() == Standing::Retired;
            assert_eq!(prose(*code).contains("this version never produces this code"), is_unused, "{}", code.name());
        }
    }
}
