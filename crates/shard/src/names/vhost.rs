//! Maps the names of AMQP, which are arbitrary bytes within a virtual host, to names of topics and exchanges.
//!
//! `my jobs` in the vhost `shop` is stored as `@shop:my~20jobs`. No name can reach into another vhost, because a name's leading
//! `@` and a vhost's `:` are escaped.

use xxhash_rust::xxh3::xxh3_128;

use super::NAME_MAX_BYTES;

/// The stored form of a name in the vhost with this prefix. A result that would be too long ends in a hash instead.
#[must_use]
pub fn qualified(prefix: &str, name: &[u8]) -> String {
    let mut stored = String::with_capacity(prefix.len() + name.len());
    stored.push_str(prefix);

    let is_dots = name == b"." || name == b"..";
    escape(&mut stored, name, |index, byte| is_dots || (index == 0 && byte == b'@'));
    if stored.len() <= NAME_MAX_BYTES {
        return stored;
    }

    let suffix = format!("{HASH_MARK}{:032x}", xxh3_128(stored.as_bytes()));
    stored.truncate(stored.floor_char_boundary(NAME_MAX_BYTES - suffix.len()));
    stored + &suffix
}

/// The prefix of a vhost's names; `None` if the vhost has over 64 characters once it is escaped.
#[must_use]
pub fn vhost_prefix(vhost: &str) -> Option<String> {
    if vhost == "/" || vhost.is_empty() {
        return Some(String::new());
    }

    let mut escaped = String::new();
    escape(&mut escaped, vhost.as_bytes(), |_, byte| byte == b':');
    (escaped.len() <= VHOST_MAX_BYTES).then(|| format!("@{escaped}:"))
}

/// The vhost prefix of a stored name, which is empty for the vhost `/`.
#[must_use]
pub fn prefix_of(name: &str) -> &str {
    if !name.starts_with('@') {
        return "";
    }
    name.find(':').map_or("", |end| &name[..=end])
}

/// The inverse of [`qualified`]; `None` if the name ends in a hash. A `~` that starts no escape stands for itself.
#[must_use]
pub fn unqualified(name: &str) -> Option<Vec<u8>> {
    if name.contains(HASH_MARK) {
        return None;
    }

    let mut rest = &name.as_bytes()[prefix_of(name).len()..];
    let mut original = Vec::with_capacity(rest.len());
    while let Some((first, tail)) = rest.split_first() {
        let (byte, tail) = split_escape(rest).unwrap_or((*first, tail));
        original.push(byte);
        rest = tail;
    }
    Some(original)
}

/// The start of the names of direct reply-to queues. No topic from before apply version 3 has an `@` in its name.
pub const REPLY_QUEUE_PREFIX: &str = "amq.rabbitmq.reply-to.@";

/// Whether a stored name is that of a direct reply-to queue. A secret takes the place of its grants.
#[must_use]
pub fn is_reply_queue(name: &str) -> bool {
    name[prefix_of(name).len()..].starts_with(REPLY_QUEUE_PREFIX)
}

fn escape(out: &mut String, bytes: &[u8], is_special: impl Fn(usize, u8) -> bool) {
    for (index, &byte) in bytes.iter().enumerate() {
        if (byte.is_ascii_alphanumeric() || b"._-@:".contains(&byte)) && !is_special(index, byte) {
            out.push(char::from(byte));
        } else {
            out.push('~');
            out.extend([byte >> 4, byte & 15].map(|digit| char::from(HEX_DIGITS[usize::from(digit)])));
        }
    }
}

fn split_escape(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let [b'~', high, low, tail @ ..] = bytes else { return None };
    let value = |digit: &u8| HEX_DIGITS.iter().position(|known| known == digit);
    Some((u8::try_from(value(high)? * 16 + value(low)?).ok()?, tail))
}

const HEX_DIGITS: &[u8; 16] = b"0123456789ABCDEF";
/// Escaping never yields this.
const HASH_MARK: &str = "~~";
/// Leaves the prefix intact in a hashed name, so that grants on the vhost still match.
const VHOST_MAX_BYTES: usize = 64;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::names::check_topic_name;

    #[test]
    fn escapes() {
        let cases = [("a@b:c", "a@b:c"), ("@a:b", "~40a:b"), ("..", "~2E~2E"), ("$ ~ä", "~24~20~7E~C3~A4")];
        for (name, stored) in cases {
            assert_eq!(qualified("", name.as_bytes()), stored);
        }

        assert_eq!(vhost_prefix("/").as_deref(), Some(""));
        assert_eq!(vhost_prefix("/a:b").as_deref(), Some("@~2Fa~3Ab:"));
        assert!(vhost_prefix(&"v".repeat(64)).is_some() && vhost_prefix(&"v".repeat(65)).is_none());
    }

    #[test]
    fn long_names_stay_distinct() {
        let [fits, long, longer] = [200, 201, 202].map(|length| qualified("", &vec![b'a'; length]));

        assert_eq!(fits, "a".repeat(200));
        assert_eq!((long.len(), &long[165..168]), (200, "a~~"));
        assert_ne!(long, longer);
    }

    proptest! {
        #[test]
        fn any_name_round_trips(vhost in "[a:@/~]{0,8}", name in prop::collection::vec(any::<u8>(), 1..120)) {
            let prefix = vhost_prefix(&vhost).expect("it is short");
            let stored = qualified(&prefix, &name);

            prop_assert_eq!(check_topic_name(&stored), Ok(()));
            prop_assert_eq!(prefix_of(&stored), prefix);
            prop_assert!(unqualified(&stored).map_or(stored.len() == NAME_MAX_BYTES, |found| found == name));
        }
    }
}
