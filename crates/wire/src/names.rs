//! Validation of topic and group names.

use crate::faults::DecodeError;

/// The maximum length of a name. The wire format allows longer names, so that the server can reject them with a
/// specific error.
///
/// # Units
/// Bytes.
pub const MAX_NAME_LEN: usize = 200;

/// The kind of name being validated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub enum NameKind {
    /// A topic name.
    Topic,
    /// A consumer group name.
    Group,
}

impl NameKind {
    /// The allowed punctuation, separated by spaces.
    pub(crate) const fn punctuation(self) -> &'static str {
        match self {
            Self::Topic => ". _ - @ : ~",
            Self::Group => ". _ -",
        }
    }
}

/// Validates a name chosen by a client: it must match `[A-Za-z0-9._-]{1,200}` and must not be `.` or `..`. Names that
/// start with `$` are reserved for the broker. METADATA only reads, so it accepts any name.
/// A topic name may also contain `@`, `:` and `~`.
///
/// # Errors
/// [`DecodeError::InvalidName`], naming the violated rule.
pub fn check_name(kind: NameKind, bytes: &[u8]) -> Result<&str, DecodeError> {
    let invalid = |problem| Err(DecodeError::InvalidName { kind, problem });
    if bytes.is_empty() {
        return invalid("is empty");
    }
    if bytes.len() > MAX_NAME_LEN {
        return invalid("is too long");
    }
    if bytes[0] == b'$' {
        return invalid("starts with \"$\", which is reserved for the broker");
    }
    if !bytes
        .iter()
        .all(|byte| byte.is_ascii_alphanumeric() || (*byte != b' ' && kind.punctuation().as_bytes().contains(byte)))
    {
        return invalid("contains an invalid character");
    }
    match std::str::from_utf8(bytes) {
        Ok(".") => invalid("is \".\""),
        Ok("..") => invalid("is \"..\""),
        Ok(name) => Ok(name),
        Err(_) => invalid("is not valid UTF-8"),
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_NAME_LEN, NameKind, check_name};
    use crate::errors::ErrorCode;

    #[test]
    fn names_within_the_rules_are_taken() {
        for name in ["a", "orders.eu-1_X", "...", "@shop:a~20b", "-", &"n".repeat(MAX_NAME_LEN)] {
            assert_eq!(check_name(NameKind::Topic, name.as_bytes()), Ok(name));
        }
    }

    #[test]
    fn names_against_the_rules_are_invalid_topic_and_close_nothing() {
        let long = "n".repeat(MAX_NAME_LEN + 1);
        for name in ["", ".", "..", "$dlq.a", "a/b", "a:b", "a b", "ä", "a\0", &long] {
            let error = check_name(NameKind::Group, name.as_bytes()).expect_err(name);
            assert_eq!(error.code(), ErrorCode::InvalidTopic, "{name}");
            assert!(!error.code().closes());
        }
        check_name(NameKind::Topic, &[0xFF]).expect_err("not text");
    }

    #[test]
    fn answer_to_a_name_of_the_broker_says_whose_it_is() {
        let text = check_name(NameKind::Topic, b"$dlq.orders").expect_err("forbidden").to_string();
        assert!(text.contains("is reserved for the broker"), "{text}");
    }
}
