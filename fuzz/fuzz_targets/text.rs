//! Fuzzes text that operators and developers write: configuration values, settings, JSON Schemas and simulator schedules.
#![no_main]
#![allow(dead_code, reason = "the schema crate and the command line use more of the included modules")]

#[path = "../../crates/mortarmq/src/commands/doctor/histogram.rs"]
mod histogram;
#[path = "../../crates/schema/src/json.rs"]
mod json;
#[path = "../../crates/schema/src/number.rs"]
mod number;
mod parsers;

use mortarmq_schema::{Change, Schema, compare};
use mortarmq_server::Config;
use mortarmq_server::config::{KEYS, Kind};
use mortarmq_shard::Setting;
use mortarmq_sim::schedule;
use serde_json::Value;

parsers::fuzz_parsers!(
    (|input| text(input, configuration), || CONFIGURATIONS.map(Vec::from).into()),
    (|input| text(input, setting), settings),
    (
        |input| text(input, json),
        || vec![r#"{"a": [1, -2.5e3, 9007199254740993, null], "\u00e9\n": {"b": true}}"#.into()]
    ),
    (|input| text(input, schema), || SCHEMAS.map(Vec::from).into()),
    (|input| text(input, schedule), schedules),
    (|input| text(input, scrape), || vec!["h_bucket{le=\"0.5\"} 3\nh_bucket{le=\"+Inf\"} 4\nh 2\n".into()]),
);

fn text(input: &[u8], check: fn(&str) -> bool) -> bool {
    str::from_utf8(input).is_ok_and(check)
}

/// A value that loads is shown in a form that loads as the same value, and no error shows a secret. Input: lines of `KEY=VALUE`.
fn configuration(text: &str) -> bool {
    let flags = text.lines().filter_map(|line| line.split_once('='));
    let mut flags: Vec<(String, String)> = flags.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    // It is not parsed, and hashing it would take most of the time.
    flags.retain(|(key, _)| !key.ends_with("password"));
    let secret = ("peer_secret".to_owned(), SECRET.to_owned());
    let load = |flags: &[(String, String)]| Config::load(None, [], [secret.clone()].iter().chain(flags).cloned());
    let shown = match load(&flags) {
        Ok((_, shown)) => shown,
        Err(error) => {
            assert!(text.contains(SECRET) || !error.to_string().contains(SECRET), "{error}");
            return false;
        }
    };
    let is_summarized =
        |kind| matches!(kind, Kind::Tokens | Kind::Users | Kind::Peers | Kind::Secret(_) | Kind::Password);
    let is_complete = |name| KEYS.iter().any(|key| key.name == name && !is_summarized(key.kind));
    let given = shown.iter().filter(|origin| origin.source != mortarmq_server::Source::Default);
    flags
        .extend(given.filter(|origin| is_complete(origin.key)).map(|origin| (origin.key.into(), origin.value.clone())));
    let (_, again) = load(&flags).expect("the shown values load");
    assert_eq!(again, shown);
    true
}

/// A topic or group setting that is accepted is in range and round-trips. Input: `KEY=JSON`.
fn setting(text: &str) -> bool {
    let Some((key, value)) = text.split_once('=') else { return false };
    let Some(setting) = Setting::ALL.iter().find(|setting| setting.key() == key) else { return false };
    let Some(number) = serde_json::from_str(value).ok().and_then(|value| setting.read(&value).ok()) else {
        return false;
    };
    assert!(setting.accepts(number));
    assert_eq!(setting.read(&setting.show(number)).ok(), Some(number));
    true
}

fn settings() -> Vec<Vec<u8>> {
    let line = |setting: &Setting| format!("{}={}", setting.key(), setting.show(setting.default_value())).into();
    Setting::ALL.iter().map(line).collect()
}

/// The schema crate's JSON parser builds the same tree as `serde_json`.
fn json(text: &str) -> bool {
    let Ok(parsed) = json::parse(text, 100) else { return false };
    // `serde_json` gives a special meaning to its private keys, and rejects some numbers near the limits of a float.
    if let Ok(expected) = serde_json::from_str::<Value>(text).as_ref()
        && !parsed.value.to_string().contains("$serde_json")
    {
        assert!(is_same(&parsed.value, expected), "{} is not {expected}", parsed.value);
    }
    true
}

fn is_same(left: &Value, right: &Value) -> bool {
    match (left, right) {
        // `serde_json` does not round floats exactly.
        (Value::Number(_), Value::Number(_)) => left
            .as_f64()
            .zip(right.as_f64())
            .is_some_and(|(left, right)| (left - right).abs() <= left.abs() * 1e-14 + f64::MIN_POSITIVE),
        (Value::Array(_), Value::Array(_)) | (Value::Object(_), Value::Object(_)) => {
            json::members(left).map(|(name, _)| name).eq(json::members(right).map(|(name, _)| name))
                && json::children(left).count() == json::children(right).count()
                && json::children(left).zip(json::children(right)).all(|(left, right)| is_same(left, right))
        }
        _ => left == right,
    }
}

/// A compatible schema accepts what its predecessor accepts. Input: the old schema, the new one and a payload, one per line.
fn schema(text: &str) -> bool {
    let [old_text, new_text, payload] = text.splitn(3, '\n').collect::<Vec<_>>()[..] else { return false };
    // Compiling starts a thread, which is too slow for the many inputs that are not JSON.
    if [old_text, new_text].iter().any(|text| json::parse(text, 100).is_err()) {
        return false;
    }
    let (Ok(old), Ok(new)) = (Schema::compile(old_text), Schema::compile(new_text)) else { return false };
    let (before, after) = (old.validate(payload.as_bytes()), new.validate(payload.as_bytes()));
    let Ok(change) = compare(old_text, new_text) else { return false };
    if let (Ok(()), Err(violation)) = (&before, &after) {
        // A new optional property may be constrained, and the limits on precision and cost depend on the schema.
        let may_be_new_property = change == Change::Widened && payload.contains('{') && new_text.contains("properties");
        let is_limit = ["too many digits", "too costly"].iter().any(|limit| violation.to_string().contains(limit));
        assert!(may_be_new_property || is_limit, "{change:?}, but {violation}");
    }
    before.is_ok()
}

fn schedule(text: &str) -> bool {
    let Ok(plan) = schedule::parse(text) else { return false };
    assert_eq!(schedule::parse(&schedule::write(&plan, "")), Ok(plan));
    true
}

/// One schedule for each kind of setting, step and fault in some generated plans.
fn schedules() -> Vec<Vec<u8>> {
    let mut kinds = std::collections::BTreeMap::new();
    for seed in 0..100 {
        for line in schedule::write(&mortarmq_sim::draw(seed), "").lines().skip(1) {
            let words = line.split(' ').filter(|word| !word.contains(|found: char| found.is_ascii_digit()));
            kinds.insert(words.collect::<String>(), format!("mortarmq-schedule 1\n{line}\n").into());
        }
    }
    kinds.into_values().collect()
}

/// The quantiles that `doctor` reads from a scrape are bounds that the scrape holds.
fn scrape(text: &str) -> bool {
    let scrape = histogram::Scrape::new(text.to_owned());
    let _ = scrape.value("h");
    assert!(scrape.label("h_bucket", "le").is_none_or(|bound| text.contains(&format!("le=\"{bound}"))));
    let Some((_, [median])) = scrape.quantiles("h", [0.5]) else { return false };
    assert!(!median.is_finite() || text.split(['"', '}']).any(|bound| bound.parse() == Ok(median)));
    true
}

const SECRET: &str = "a secret that no error may show";

const CONFIGURATIONS: [&str; 6] = [
    "journal_file_bytes=64 MiB\nlog_level=debug\nmetrics_enabled=false\ndata_dir=data\nretention_ms=3600000",
    "listen_client=localhost:7188\nlisten_ws=[::1]:7192\nlisten_http=off\ntls_cert=a.pem\ntls_key=b.pem",
    r#"ws_origins=["loopback","https://shop.example:8443"]"#,
    r#"peers=[{"id":0,"peer":"a:7189","client":"a:7188"},{"id":1,"peer":"[::1]:1","client":"b:2","http":"b:3"}]"#,
    concat!(
        r#"tokens=[{"name":"app","sha256":"0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef","#,
        r#""grants":[{"action":"produce","patterns":["orders.*"]}]}]"#
    ),
    concat!(
        r#"users=[{"name":"ann","argon2":"$argon2id$v=19$m=19456,t=2,p=1$c29tZXNhbHRzb21lc2FsdA$"#,
        r#"AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA","grants":[{"action":"admin"}]}]"#
    ),
];

const SCHEMAS: [&str; 6] = [
    r#"{"type":"integer","minimum":2,"maximum":8,"multipleOf":4}
{"type":["number","null"],"minimum":1.5,"maximum":9,"multipleOf":2}
4"#,
    r#"{"type":"string","pattern":"^(a|[b-d]{2,3})+\\d?$","minLength":2,"maxLength":4}
{"type":"string","pattern":"^(a|[b-d]{2,3})+\\d?$","minLength":1}
"abc""#,
    r#"{"type":"array","items":{"enum":[1,"a"]},"minItems":1,"maxItems":2,"uniqueItems":true}
{"type":"array","items":{"enum":[1,"a",null]},"maxItems":3}
[1,"a"]"#,
    r#"{"type":"object","properties":{"a":{"const":1}},"required":["a"],"additionalProperties":false}
{"type":"object","properties":{"a":{"const":1},"b":{"format":"date"}},"additionalProperties":false}
{"a":1}"#,
    r##"{"$defs":{"n m":{"items":{"$ref":"#/$defs/n%20m"},"maxItems":1}},"$ref":"#/$defs/n%20m"}
{"$defs":{"n m":{"items":{"$ref":"#/$defs/n%20m"},"maxItems":2}},"$ref":"#/$defs/n%20m"}
[[[]]]"##,
    r#"{"anyOf":[{"type":"null"},{"exclusiveMinimum":0}],"not":{"const":3},"title":"a"}
{"anyOf":[{"type":"null"},{"exclusiveMinimum":0}],"not":{"const":3},"title":"b"}
1e2"#,
];
