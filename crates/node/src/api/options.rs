//! Parsing of the JSON options of DECLARE and SUB.

use std::collections::BTreeSet;

use mortarmq_calls::{Failure, Settings};
use mortarmq_shard::settings::Scope;
use mortarmq_shard::{Setting, SettingError, SettingsPatch, StartPolicy};
use mortarmq_types::{DeliveryId, MemberId, Partition, Seq};
use mortarmq_wire::ErrorCode;
use serde_json::{Map, Value};

/// The parsed options of a SUB.
#[derive(Debug)]
pub(crate) struct GroupOptions {
    pub(crate) settings: SettingsPatch,
    /// The start position of a new group.
    pub(crate) start: Option<StartPolicy>,
    /// The session to resume.
    pub(crate) resume: Option<Resume>,
    /// Whether to become a member. Otherwise the group is only created or compared.
    pub(crate) joins: bool,
}

/// A session to resume, with the secret that proves ownership.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Resume {
    pub(crate) member: MemberId,
    pub(crate) secret: u64,
    /// The deliveries that it holds.
    pub(crate) held: BTreeSet<DeliveryId>,
}

/// Parses the options of a DECLARE together with its partition count (0 if not given).
pub(crate) fn topic(text: &str, partitions: u16) -> Result<SettingsPatch, Failure> {
    let object = object(text)?;
    let mut patch = SettingsPatch::from_json(&object, Scope::Topic).map_err(refused)?;
    if partitions != 0 {
        let given = u64::from(partitions);
        if patch.get(Setting::Partitions).is_some_and(|named| named != given) {
            let text = format!("partition_count {given} conflicts with options.partitions: set only one of them");
            return Err(Failure::new(ErrorCode::InvalidTopic, text));
        }
        let checked = Setting::Partitions.read(&Value::from(given)).map_err(refused)?;
        patch.add(Setting::Partitions, checked);
    }
    Ok(patch)
}

/// Parses the options of a SUB: group settings, the start position of a new group, and the session to resume.
pub(crate) fn group(text: &str, is_exclusive: bool) -> Result<GroupOptions, Failure> {
    let mut object = object(text)?;
    let resume = object.remove("resume").map(|value| resume(&value)).transpose()?;
    let joins = match object.remove("join") {
        None => true,
        Some(Value::Bool(joins)) if resume.is_none() => joins,
        Some(_) => {
            return Err(Failure::new(ErrorCode::InvalidTopic, "join must be true or false, and excludes resume"));
        }
    };
    let start = object.remove("start").map(|value| start(&value)).transpose().map_err(refused)?;
    let mut settings = SettingsPatch::from_json(&object, Scope::Group).map_err(refused)?;
    if is_exclusive {
        settings.add(Setting::Type, 1);
    }
    if settings.is_exclusive() != is_exclusive {
        let text = "options.type contradicts bit 0 of SUB's flags, which is set for a shared group and clear for an exclusive one";
        return Err(Failure::new(ErrorCode::InvalidTopic, text));
    }
    Ok(GroupOptions { settings, start, resume, joins })
}

/// Parses the settings of a change. A key that is fixed at creation is rejected, whatever its value.
pub(crate) fn change(settings: &Settings, scope: Scope) -> Result<SettingsPatch, Failure> {
    if let Some(key) = FIXED.iter().find(|key| settings.contains_key(**key)) {
        let text = format!("{key} is fixed at creation; nothing was changed");
        return Err(Failure::new(ErrorCode::InvalidTopic, text));
    }
    SettingsPatch::change_from_json(settings, scope).map_err(refused)
}

/// Keys that apply only when a topic or group is created.
const FIXED: [&str; 4] = ["type", "start", "preset", "max_priority"];

fn object(text: &str) -> Result<Map<String, Value>, Failure> {
    if text.is_empty() {
        return Ok(Map::new());
    }
    let malformed = |reason: String| Failure {
        message: SettingError::NotAnObject { reason }.to_string(),
        ..Failure::new(ErrorCode::MalformedPayload, "")
    };
    match serde_json::from_str(text) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(other) => Err(malformed(format!("found {other}"))),
        Err(error) => Err(malformed(error.to_string())),
    }
}

/// Parses the start position of a new group.
pub(crate) fn start(value: &Value) -> Result<StartPolicy, SettingError> {
    let bad = || SettingError::Start { value: value.to_string() };
    match value {
        Value::String(word) if word == "earliest" => Ok(StartPolicy::Earliest),
        Value::String(word) if word == "latest" => Ok(StartPolicy::Latest),
        Value::Object(positions) if !positions.is_empty() && positions.len() <= 1024 => {
            let position = |(partition, seq): (&String, &Value)| {
                let partition: u16 = partition.parse().map_err(|_| bad())?;
                let seq = seq.as_u64().filter(|seq| *seq > 0).ok_or_else(bad)?;
                Ok((Partition::new(partition), Seq::new(seq)))
            };
            Ok(StartPolicy::At(positions.iter().map(position).collect::<Result<_, SettingError>>()?))
        }
        _ => Err(bad()),
    }
}

/// Parses the `resume` option. The error never echoes the input, which may contain a secret.
fn resume(value: &Value) -> Result<Resume, Failure> {
    let bad = || {
        let text = "resume must be an object with member_id and secret from the SUB response, and held, a list of \
             delivery ids; all numbers must be integers from 0 to 18446744073709551615";
        Failure::new(ErrorCode::InvalidTopic, text)
    };
    let object = value.as_object().ok_or_else(bad)?;
    let (mut member, mut secret, mut held) = (None, None, None);
    for (name, value) in object {
        match name.as_str() {
            "member_id" => member = Some(value.as_u64().ok_or_else(bad)?),
            "secret" => secret = Some(value.as_u64().ok_or_else(bad)?),
            "held" => {
                let ids = value.as_array().ok_or_else(bad)?.iter();
                held = Some(ids.map(|id| id.as_u64().map(DeliveryId::new).ok_or_else(bad)).collect::<Result<_, _>>()?);
            }
            _ => return Err(bad()),
        }
    }
    let (Some(member), Some(secret), Some(held)) = (member, secret, held) else { return Err(bad()) };
    Ok(Resume { member: MemberId::new(member), secret, held })
}

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err, which moves the error")]
pub(crate) fn refused(error: SettingError) -> Failure {
    Failure::new(ErrorCode::InvalidTopic, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::{Resume, group, topic};
    use mortarmq_shard::{Setting, StartPolicy};
    use mortarmq_types::{DeliveryId, MemberId, Partition, Seq};
    use mortarmq_wire::ErrorCode;

    fn shared(text: &str) -> Result<super::GroupOptions, super::Failure> {
        group(text, false)
    }

    #[test]
    fn options_are_an_object_of_known_keys() {
        assert_eq!(topic("", 0).expect("nothing is fine").values, []);
        assert_eq!(topic("{}", 3).expect("a count").get(Setting::Partitions), Some(3));
        assert_eq!(topic("[]", 0).expect_err("an array").code, ErrorCode::MalformedPayload);
        assert_eq!(topic("{", 0).expect_err("half an object").code, ErrorCode::MalformedPayload);
        assert_eq!(topic("{\"partitions\":2}", 3).expect_err("a contradiction").code, ErrorCode::InvalidTopic);
        assert_eq!(topic("", 2000).expect_err("too many").code, ErrorCode::InvalidTopic);
        assert_eq!(topic("{\"colour\":1}", 0).expect_err("unknown").code, ErrorCode::InvalidTopic);
    }

    #[test]
    fn start_is_a_name_or_positions() {
        let positions = shared("{\"start\":{\"2\":41}}").expect("places").start;
        assert_eq!(positions, Some(StartPolicy::At(vec![(Partition::new(2), Seq::new(41))])));
        assert_eq!(shared("{\"start\":\"latest\"}").expect("a word").start, Some(StartPolicy::Latest));
        assert!(shared("{\"start\":{\"2\":0}}").is_err(), "sequences start at 1");
        assert!(shared("{\"start\":7}").is_err());
    }

    #[test]
    fn resume_keeps_64_bits_and_hides_secret() {
        let text = r#"{"lease_ms":5000,"resume":{"member_id":1,"secret":18446744073709551615,"held":[9223372036854775807,3]}}"#;
        let read = shared(text).expect("a resume");
        assert_eq!(read.settings.get(Setting::LeaseMs), Some(5000));
        let held = [3, 9_223_372_036_854_775_807].map(DeliveryId::new).into();
        assert_eq!(read.resume, Some(Resume { member: MemberId::new(1), secret: u64::MAX, held }));
        let bad = [
            r"{}",
            r"7",
            r#"{"member_id":1,"secret":77777}"#,
            r#"{"member_id":1,"secret":77777,"held":7}"#,
            r#"{"member_id":1,"secret":77777,"held":[-1]}"#,
            r#"{"member_id":1,"secret":77777.5,"held":[]}"#,
            r#"{"member_id":"1","secret":77777,"held":[]}"#,
            r#"{"member_id":1,"secret":77777,"held":[],"more":1}"#,
        ];
        for resume in bad {
            let failure = shared(&format!("{{\"resume\":{resume}}}")).expect_err(resume);
            assert_eq!(failure.code, ErrorCode::InvalidTopic, "{resume}");
            assert!(failure.message.starts_with("resume") && !failure.message.contains("77777"), "{failure:?}");
        }
    }
}
