//! The rules for the tags of a queue.

use mortarmq_shard::Profile;

use crate::error::Error;
use crate::input::Fields;
use crate::text::{is_clean, quoted};

/// Reads a map of tags from a request.
pub(crate) fn parse<'a>(input: &'a Fields<'_>, parameter: &str) -> Result<Vec<(&'a str, &'a str)>, Error> {
    check(input.text_map(parameter)?)
}

/// Returns the tags if all are valid.
pub(crate) fn check<'a>(tags: Vec<(&'a str, &'a str)>) -> Result<Vec<(&'a str, &'a str)>, Error> {
    let fits = |text: &str, characters| text.chars().nth(characters).is_none() && is_clean(text);
    match tags.iter().find(|(key, value)| key.is_empty() || !fits(key, KEY_MAX) || !fits(value, VALUE_MAX)) {
        Some((key, _)) => Err(Error::invalid(format!(
            "invalid tag {}: a key has 1 to {KEY_MAX} printable characters, and a value at most {VALUE_MAX}",
            quoted(key)
        ))),
        None => Ok(tags),
    }
}

/// Adds or overwrites tags.
pub(crate) fn add(profile: &mut Profile, tags: &[(&str, &str)]) -> Result<(), Error> {
    profile.tags.extend(tags.iter().map(|&(key, value)| (key.to_owned(), value.to_owned())));
    if profile.tags.len() > TAGS_MAX {
        return Err(Error::invalid(format!("a queue may have at most {TAGS_MAX} tags")));
    }
    Ok(())
}

const TAGS_MAX: usize = 50;
const KEY_MAX: usize = 128;
const VALUE_MAX: usize = 256;
