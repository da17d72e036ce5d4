//! Validated path segments and query parameters. Values stay bytes until a route reads them as text or a number.

use std::borrow::Cow;
use std::convert::Infallible;
use std::ops::RangeInclusive;

use axum::extract::rejection::PathRejection;
use axum::extract::{FromRequestParts, Path};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri};
use mortarmq_calls::ErrorCode;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;

use crate::refusal::Refusal;

/// The percent-decoded segments that a route's path names.
pub(crate) struct Segments<T>(pub(crate) T);

impl<S, T> FromRequestParts<S> for Segments<T>
where
    S: Send + Sync,
    T: DeserializeOwned + Send,
{
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Refusal> {
        match Path::from_request_parts(parts, state).await {
            Ok(Path(segments)) => Ok(Self(segments)),
            Err(PathRejection::FailedToDeserializePathParams(_)) => Err(Refusal::new(
                ErrorCode::InvalidTopic,
                "a name in the URL path is not valid UTF-8; names use [A-Za-z0-9._@:~-]",
            )),
            Err(_) => Err(Refusal::internal("the route has no path parameters")),
        }
    }
}

/// The query parameters, in order and undecoded. `unknown_input` checks those that a route does not read.
pub(crate) struct Parameters {
    uri: Uri,
}

/// The request's headers, taken instead of copied. It must be the last extractor that reads them.
pub(crate) struct Headers(pub(crate) HeaderMap);

impl<S: Send + Sync> FromRequestParts<S> for Headers {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        Ok(Self(std::mem::take(&mut parts.headers)))
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Parameters {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _state: &S) -> Result<Self, Infallible> {
        Ok(Self::new(parts.uri.clone()))
    }
}

impl Parameters {
    pub(crate) const fn new(uri: Uri) -> Self {
        Self { uri }
    }

    fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    }

    /// The decoded names, including repeats.
    pub(crate) fn names(&self) -> impl Iterator<Item = Cow<'_, str>> {
        self.pairs().map(|(name, _)| percent_decode_str(name).decode_utf8_lossy())
    }

    /// Whether a parameter is repeated with another value.
    pub(crate) fn is_ambiguous(&self, name: &str) -> bool {
        let mut values = self.values(name);
        values.next().is_some_and(|first| values.any(|value| value != first))
    }

    /// The undecoded values of a parameter.
    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let is_named = move |found: &str| {
            found == name || (found.contains('%') && decode(found).as_deref() == Some(name.as_bytes()))
        };
        self.pairs().filter(move |(found, _)| is_named(found)).map(|(_, value)| value)
    }

    /// How often a parameter is given.
    pub(crate) fn count(&self, name: &str) -> usize {
        self.values(name).count()
    }

    /// A parameter's decoded value; the first one if it is repeated.
    ///
    /// # Errors
    /// An invalid percent escape.
    pub(crate) fn bytes(&self, name: &str) -> Result<Option<Vec<u8>>, Refusal> {
        self.values(name).next().map(|value| bytes_of(name, value)).transpose()
    }

    /// As [`Self::bytes`], for a value that must be UTF-8.
    pub(crate) fn text(&self, name: &str) -> Result<Option<String>, Refusal> {
        self.bytes(name)?.map(|bytes| text_of(name, bytes)).transpose()
    }

    /// All values of a parameter that may be repeated, each as in [`Self::text`].
    pub(crate) fn texts(&self, name: &str) -> Result<Vec<String>, Refusal> {
        self.values(name).map(|value| text_of(name, bytes_of(name, value)?)).collect()
    }

    /// As [`Self::number`], but an empty value counts as none.
    pub(crate) fn number_unless_empty(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Refusal> {
        if self.values(name).next().is_none_or(str::is_empty) { Ok(None) } else { self.number(name, range) }
    }

    /// An integer parameter. A duration or size may have a unit.
    ///
    /// # Errors
    /// The value is not an integer in `range`.
    pub(crate) fn number(&self, name: &str, range: RangeInclusive<u64>) -> Result<Option<u64>, Refusal> {
        let Some(text) = self.text(name)? else {
            return Ok(None);
        };
        // `u64::from_str` accepts a leading plus, but in a query string a plus means a space.
        let is_plain = text.bytes().all(|byte| byte.is_ascii_digit());
        let number = match mortarmq_text::units::parser_of(name) {
            Some(parser) if text.ends_with(char::is_alphabetic) => parser(&text).ok(),
            _ if is_plain => text.parse().ok(),
            _ => None,
        };

        match number {
            Some(number) if range.contains(&number) => Ok(Some(number)),
            _ if number.is_some() || is_integer(&text) => {
                Err(bad_integer(&format!("{name}={text} is out of range"), &range))
            }
            _ => Err(bad_integer(&format!("{name}={text} is not an integer"), &range)),
        }
    }

    /// A required integer parameter.
    ///
    /// # Errors
    /// As [`Self::number`], or the parameter is missing.
    pub(crate) fn required(&self, name: &str, range: RangeInclusive<u64>) -> Result<u64, Refusal> {
        let example = range.start();
        let missing =
            || Refusal::parameter(format!("{name} is missing: add {name}=NUMBER, for example {name}={example}"));
        self.number(name, range.clone())?.ok_or_else(missing)
    }

    /// A boolean parameter; `false` if absent.
    ///
    /// # Errors
    /// The value is neither `true` nor `false`.
    pub(crate) fn flag(&self, name: &str) -> Result<bool, Refusal> {
        match self.text(name)?.as_deref() {
            None | Some("false") => Ok(false),
            Some("true") => Ok(true),
            Some(word) => Err(Refusal::parameter(format!("{name}={word} is invalid: expected true or false"))),
        }
    }
}

fn bytes_of(name: &str, value: &str) -> Result<Vec<u8>, Refusal> {
    decode(value).ok_or_else(|| Refusal::parameter(format!("{name} has an invalid percent escape; write % as %25")))
}

fn text_of(name: &str, bytes: Vec<u8>) -> Result<String, Refusal> {
    String::from_utf8(bytes)
        .map_err(|_| Refusal::parameter(format!("{name} is not valid UTF-8; send percent-encoded UTF-8")))
}

/// Decodes `application/x-www-form-urlencoded` text into bytes; `None` for a broken escape.
fn decode(text: &str) -> Option<Vec<u8>> {
    if !text.contains(['%', '+']) {
        return Some(text.into());
    }

    // The library passes a broken escape through as text, which would hide the caller's mistake.
    let is_escape = |rest: &str| rest.as_bytes().get(..2).is_some_and(|hex| hex.iter().all(u8::is_ascii_hexdigit));
    text.split('%').skip(1).all(is_escape).then(|| percent_decode_str(&text.replace('+', " ")).collect())
}

/// Whether a text is written as an integer, of any size and sign.
pub(crate) fn is_integer(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text);
    !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
}

pub(crate) fn bad_integer(problem: &str, range: &RangeInclusive<u64>) -> Refusal {
    Refusal::parameter(format!("{problem}: expected an integer from {} to {}", range.start(), range.end()))
}

/// An option that may be in the query or in the body.
pub(crate) fn either<T: PartialEq>(name: &str, in_query: Option<T>, in_body: Option<T>) -> Result<Option<T>, Refusal> {
    if in_query.is_some() && in_body.is_some() && in_query != in_body {
        return Err(given_twice(name));
    }
    Ok(in_query.or(in_body))
}

pub(crate) fn given_twice(name: &str) -> Refusal {
    Refusal::parameter(format!("{name} is given twice, with different values"))
}

#[cfg(test)]
mod tests {
    use super::{Parameters, decode};

    impl Parameters {
        fn parse(query: &str) -> Self {
            Self { uri: format!("/?{}", query.replace(' ', "%20")).parse().unwrap() }
        }
    }

    #[test]
    fn escapes_and_plus_are_decoded_to_bytes() {
        assert_eq!(decode("a+b%20c"), Some(b"a b c".to_vec()));
        assert_eq!(decode("%00%ff%Fe"), Some(vec![0, 0xFF, 0xFE]));
        for broken in ["%", "%1", "%zz", "a%+1"] {
            assert_eq!(decode(broken), None, "{broken}");
        }
    }

    #[test]
    fn the_first_of_two_wins_and_a_broken_escape_matters_only_where_it_is_asked_for() {
        let parameters = Parameters::parse("max=1&max=2&other=%&&topic=%6Frders&flag");
        assert_eq!(parameters.number("max", 0..=9).expect("1 is in range"), Some(1));
        assert_eq!(parameters.text("topic").expect("the escape is whole").as_deref(), Some("orders"));
        assert_eq!(parameters.text("flag").expect("an empty text").as_deref(), Some(""));
        assert_eq!(parameters.text("none").expect("missing is no error"), None);
        assert!(parameters.text("other").is_err());
    }

    #[test]
    fn numbers_are_digits_within_the_range() {
        for bad in ["", "-1", "%2B1", "1.0", "0x1", " 1", "10", "18446744073709551616", "one"] {
            assert!(Parameters::parse(&format!("n={bad}")).number("n", 1..=9).is_err(), "{bad}");
        }
        assert_eq!(Parameters::parse("n=9").number("n", 1..=9).expect("9 is in range"), Some(9));
        let most = Parameters::parse("n=18446744073709551615");
        assert_eq!(most.number("n", 0..=u64::MAX).expect("the largest number"), Some(u64::MAX));
        assert!(Parameters::parse("").required("n", 1..=9).is_err());
    }
}
