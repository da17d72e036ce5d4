//! The one rule that groups errors, for tasks, findings and dead jobs.
//!
//! A group keeps what tells causes apart, which is the words, an exception's type and a status code. It leaves out what tells jobs
//! apart, which is ids, other numbers and times. No rule can know every program's errors, so each group also shows its exact texts.

use mortarmq_shard::ledger::longest_start;

/// The line that names an error, and its group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ErrorLine {
    pub(crate) text: String,
    /// The text with `#` for each word that varies.
    pub(crate) group: String,
}

impl ErrorLine {
    pub(crate) fn of(error: &str) -> Self {
        let line = headline(error).trim();
        // The group is cut last, so that the length of an id does not move its end.
        let group = without_variables(longest_start(line, 2 * LINE_BYTES_MAX));
        Self {
            text: longest_start(line, LINE_BYTES_MAX).to_owned(),
            group: longest_start(&group, GROUP_BYTES_MAX).to_owned(),
        }
    }
}

/// The lines of an error without the frames of its stack trace, which are indented. Python puts those of a group behind a bar.
pub(super) fn message_lines(error: &str) -> impl Iterator<Item = &str> {
    let lines = error.trim_start().lines().map(|line| line.trim_start().strip_prefix("| ").unwrap_or(line));
    lines.filter(|line| line.starts_with(|first: char| !first.is_whitespace()))
}

/// The first line, unless that says nothing of the cause.
fn headline(error: &str) -> &str {
    let is_wrapper = |line: &str| WRAPPERS.iter().any(|wrapper| line.starts_with(wrapper));
    let first = message_lines(error).next().unwrap_or_default();

    let cause = if first.starts_with(TRACEBACK) {
        // Python puts the exception last, after those that have caused it.
        message_lines(&error[error.rfind(TRACEBACK).expect("the first line has it")..]).nth(1)
    } else if is_wrapper(first) {
        let mut inner = message_lines(error).map(|line| line.trim_start_matches("Caused by: "));
        inner.find(|line| !is_wrapper(line) && !line.starts_with(TRACEBACK) && *line != "[...]")
    } else {
        None
    };
    cause.unwrap_or(first)
}

fn without_variables(line: &str) -> String {
    let is_in_word = |letter: char| letter.is_alphanumeric() || "._-@".contains(letter);
    let words: Vec<&str> = line
        .split(|letter| !is_in_word(letter))
        .map(|word| word.trim_matches(['.', '-']))
        .filter(|word| !word.is_empty())
        .collect();

    let mut group = String::with_capacity(line.len());
    let mut rest = line;
    for (index, word) in words.iter().enumerate() {
        let (gap, after) = rest.split_once(word).expect("the words are parts of the line, in order");
        rest = after;

        let names_type = is_exception_type(word, index == 0 && (after.is_empty() || after.starts_with(':')));
        let is_kept = !is_variable(word) || names_type || is_status(&words, index);
        group.extend([gap, if is_kept { word } else { "#" }]);
    }
    group + rest
}

fn is_variable(word: &str) -> bool {
    let is_address = word.contains('@') && word.contains('.');
    is_address || word.contains(|letter: char| letter.is_ascii_digit()) || DAYS_AND_MONTHS.contains(&word)
}

/// Recognizes `S3Error` anywhere, and `psycopg2.errors.UniqueViolation` where a line puts its type.
fn is_exception_type(word: &str, is_in_place_of_type: bool) -> bool {
    let class = word.rsplit('.').next().unwrap_or_default();
    let is_class = class.starts_with(char::is_uppercase) && class.ends_with(char::is_lowercase);
    is_class && (is_in_place_of_type || class.ends_with("Error") || class.ends_with("Exception"))
}

/// Whether a word is an error's code, or an HTTP status that its neighbors show to be one.
fn is_status(words: &[&str], index: usize) -> bool {
    let before = |distance| index.checked_sub(distance).map_or_else(String::new, |at: usize| words[at].to_lowercase());
    let (word, previous) = (words[index], before(1));
    if word.len() <= CODE_BYTES_MAX && CODE_NAMES.iter().any(|name| previous.ends_with(name)) {
        return true;
    }
    if word.len() != 3 || !matches!(word.parse(), Ok(200..=208 | 300..=308 | 400..=451 | 499..=530)) {
        return false;
    }

    // The second case is `HTTP/1.1 503`.
    let follows_http = previous.starts_with("http") || (is_variable(&previous) && before(2) == "http");
    follows_http
        || BEFORE_STATUS.iter().any(|name| previous.ends_with(name))
        || words.get(index + 1).is_some_and(|next| REASON_PHRASES.contains(next))
}

const TRACEBACK: &str = "Traceback (most recent call last)";
/// The errors of Python and JavaScript that only hold others.
const WRAPPERS: [&str; 6] = [
    "ExceptionGroup:",
    "BaseExceptionGroup:",
    "+ Exception Group",
    "AggregateError",
    "SuppressedError",
    "TypeError: fetch failed",
];
const LINE_BYTES_MAX: usize = 256;
const GROUP_BYTES_MAX: usize = 200;
/// A code can be any short word, such as a SQLSTATE.
const CODE_NAMES: [&str; 5] = ["status", "code", "errno", "signal", "sqlstate"];
const CODE_BYTES_MAX: usize = 5;
const BEFORE_STATUS: [&str; 11] = [
    "answered",
    "error",
    "exception",
    "failed",
    "got",
    "received",
    "replied",
    "responded",
    "response",
    "returned",
    "with",
];
/// Their first words.
const REASON_PHRASES: [&str; 15] = [
    "Bad",
    "Client",
    "Conflict",
    "Forbidden",
    "Gateway",
    "Gone",
    "Internal",
    "Method",
    "Not",
    "Payment",
    "Server",
    "Service",
    "Too",
    "Unauthorized",
    "Unprocessable",
];
const DAYS_AND_MONTHS: [&str; 19] = [
    "Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun", "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep",
    "Oct", "Nov", "Dec",
];

#[cfg(test)]
mod tests {
    use super::ErrorLine;

    #[test]
    fn groups_keep_causes_and_drop_ids() {
        for (error, group) in [
            ("webhook answered 503", "webhook answered 503"),
            ("HTTP 401 from gateway", "HTTP 401 from gateway"),
            ("HTTP/1.1 410 for order 503", "HTTP/# 410 for order #"),
            (
                "HTTPError: 429 Client Error for url: https://a.example/v1/7",
                "HTTPError: 429 Client Error for url: https://a.example/#/#",
            ),
            ("Request failed with status code 502", "Request failed with status code 502"),
            ("ApiError(status_code=400)", "ApiError(status_code=400)"),
            ("exit code 137.", "exit code 137."),
            ("[Errno 111] Connection refused", "[Errno 111] Connection refused"),
            ("customer 404 not found", "customer # not found"),
            ("KeyError: 'currency'\n  File \"a.py\", line 3", "KeyError: 'currency'"),
            ("psycopg2.errors.UniqueViolation: key (id)=(17)", "psycopg2.errors.UniqueViolation: key (id)=(#)"),
            ("upload: S3Error for ann@example.com", "upload: S3Error for #"),
            ("ORD-17: job 5f0c9a1e-73b2-8d41-96e0-c4a81f27b935 took 1.5 s", "#: job # took # s"),
            ("expired on Sun, 10 Jan 2027 01:02:03", "expired on #, # # # #:#:#"),
            ("", ""),
        ] {
            assert_eq!(ErrorLine::of(error).group, group);
        }
    }

    #[test]
    fn traceback_is_named_by_its_last_exception() {
        let traceback =
            |line| format!("Traceback (most recent call last):\n  File \"a.py\", line 3\n    pay()\n{line}\n");
        let chained =
            [traceback("KeyError: 'a'"), traceback("ValueError: order 7\nmore")].join("\nDuring handling:\n\n");

        let ErrorLine { text, group } = ErrorLine::of(&chained);
        assert_eq!((text.as_str(), group.as_str()), ("ValueError: order 7", "ValueError: order #"));
    }

    #[test]
    fn wrapper_is_named_by_its_first_part() {
        let python = "ExceptionGroup: unhandled errors (1 sub-exception)
  + Exception Group Traceback (most recent call last):
  |   File \"a.py\", line 3
  | ExceptionGroup: unhandled errors (1 sub-exception)
  +-+---------------- 1 ----------------
    | Traceback (most recent call last):
    |   File \"a.py\", line 9
    | Error: HTTP 503
    +------------------------------------";
        let plain = python.split_once('\n').unwrap().1;
        let node = "TypeError: fetch failed\n    at send\nCaused by: AggregateError: \nCaused by: Error: HTTP 503";

        for error in [python, plain, node] {
            assert_eq!(ErrorLine::of(error).text, "Error: HTTP 503");
        }
        assert_eq!(ErrorLine::of("AggregateError: none").text, "AggregateError: none");
    }

    #[test]
    fn length_of_an_id_does_not_split_a_long_error() {
        let group = |id: u64| ErrorLine::of(&format!("order {id} {}", "is wrong ".repeat(99))).group;
        assert_eq!(group(1), group(u64::MAX));
    }

    proptest::proptest! {
        #[test]
        fn no_error_panics(error in r"[a-zA-Z0-9é@._: \n-]{0,40}|.{0,300}") {
            proptest::prop_assert!(ErrorLine::of(&error).group.len() <= super::GROUP_BYTES_MAX);
        }
    }
}
