//! The body of a request that creates or changes a topic: settings, and the fields of the work queue API.

use mortarmq_admin_api::UniqueKeys;
use mortarmq_calls::{ErrorCode, Settings};
use mortarmq_shard::Setting;
use mortarmq_shard::settings::{LEASE_MAX_MS, Range, Scope};
use mortarmq_text::units;
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::openapi::schema::{AdditionalProperties, ObjectBuilder, SchemaType, Type};

use crate::body::{self, Fields, RawBody};
use crate::refusal::Refusal;

/// The fields that are not taken yet.
pub(super) struct TopicFields<'a>(Vec<(String, &'a RawValue)>);

impl<'a> TopicFields<'a> {
    pub(super) fn of(body: &'a RawBody) -> Result<Self, Refusal> {
        let Fields(fields) = body::parse::<Fields<'_>>(body.bytes()?)?;

        let mut texts = UniqueKeys::default();
        for (name, value) in &fields {
            texts.insert(name.clone(), value.get().into()).map_err(Refusal::parameter)?;
        }
        Ok(Self(fields))
    }

    /// Takes a field's text.
    pub(super) fn raw(&mut self, name: &str) -> Option<&'a str> {
        self.0.extract_if(.., |(found, _)| found == name).last().map(|(_, value)| value.get())
    }

    pub(super) fn string(&mut self, name: &str) -> Result<Option<String>, Refusal> {
        let invalid = |_| Refusal::parameter(format!("{name} must be a string"));
        self.raw(name).map_or(Ok(None), |text| serde_json::from_str(text).map_err(invalid))
    }

    pub(super) fn number(&mut self, name: &str) -> Result<Option<u64>, Refusal> {
        self.raw(name).map_or(Ok(None), |text| parse_number(name, text))
    }

    /// Takes the two caps of the queue, as its settings. A cap of 0 becomes `default`, or is left out.
    pub(super) fn caps(&mut self, default: impl Fn(Setting) -> Option<u64>) -> Result<Settings, Refusal> {
        let mut queue = Settings::new();
        for (name, setting) in CAPS {
            let cap = self.number(name)?.and_then(|cap| if cap == 0 { default(setting) } else { Some(cap) });
            if cap.is_some_and(|cap| !setting.accepts(cap)) {
                return Err(Refusal::parameter(format!("{name} must be {}", setting.range().accepted())));
            }
            queue.extend(cap.map(|cap| (setting.key().to_owned(), cap.into())));
        }
        Ok(queue)
    }

    /// The remaining fields, which the node validates as settings.
    pub(super) fn into_settings(self) -> Result<Settings, Refusal> {
        self.0.into_iter().map(|(name, text)| parse_value(&name, text.get()).map(|value| (name, value))).collect()
    }
}

/// Converts the durations and sizes among settings to numbers.
pub(super) fn parse_units(UniqueKeys(settings): UniqueKeys) -> Result<Settings, Refusal> {
    settings.into_iter().map(|(name, value)| parse_unit(&name, value).map(|value| (name, value))).collect()
}

/// Parses the JSON text of an integer field, which may have a unit or be `null`.
pub(super) fn parse_number(name: &str, text: &str) -> Result<Option<u64>, Refusal> {
    let invalid = |_| Refusal::parameter(format!("{name} must be an integer of at least 0, not {text:.40}"));

    serde_json::from_value(parse_value(name, text)?).map_err(invalid)
}

fn parse_value(name: &str, text: &str) -> Result<Value, Refusal> {
    // No setting has a long value, and parsing one could take many times its size.
    if text.len() > VALUE_BYTES_MAX {
        let message =
            format!("invalid value for {name:.64}: it has {} bytes, more than any setting accepts", text.len());
        return Err(Refusal::new(ErrorCode::InvalidTopic, message));
    }

    let invalid = |error| Refusal::parameter(format!("invalid value for {name}: {error}"));

    parse_unit(name, serde_json::from_str(text).map_err(invalid)?)
}

/// Converts a duration or size such as `"2m"` to the number that the field's name asks for. Other values stay.
fn parse_unit(name: &str, value: Value) -> Result<Value, Refusal> {
    let (Value::String(text), Some(parser)) = (&value, units::parser_of(name)) else { return Ok(value) };
    let invalid = |expected| Refusal::new(ErrorCode::InvalidTopic, format!("invalid value for {name}: {expected}"));

    parser(text).map(Value::from).map_err(invalid)
}

/// The OpenAPI schema of the settings of a scope.
pub(super) fn settings_schema(scope: Scope) -> ObjectBuilder {
    let settings = Setting::ALL
        .iter()
        .chain(Setting::OF_QUEUE)
        .filter(|setting| if scope == Scope::Topic { !setting.is_only_of_groups() } else { setting.scope() == scope });
    settings.fold(
        ObjectBuilder::new().additional_properties(Some(AdditionalProperties::FreeForm(false))),
        |all, setting| all.property(setting.key(), setting_schema(*setting)),
    )
}

/// The OpenAPI schema of one setting.
pub(super) fn setting_schema(setting: Setting) -> ObjectBuilder {
    let kind = match setting.show(setting.default_value()) {
        Value::Bool(_) => Type::Boolean,
        Value::String(_) => Type::String,
        _ if setting.is_text() => Type::String,
        _ => Type::Integer,
    };
    let description = format!("{} Accepts {}.", setting.meaning(), setting.range().accepted());
    let words = if let Range::Words(words) = setting.range() { Some(words.iter().copied()) } else { None };
    ObjectBuilder::new().schema_type(kind).enum_values(words).description(Some(description))
}

/// The OpenAPI schema of the fields that both requests have.
pub(super) fn topic_schema() -> ObjectBuilder {
    let document = ObjectBuilder::new().schema_type(SchemaType::from_iter([Type::Object, Type::Boolean]));
    let all =
        settings_schema(Scope::Topic).property("schema", document.description(Some("A JSON Schema for the messages.")));
    CAPS.into_iter().fold(all, |all, (name, setting)| {
        all.property(
            name,
            integer(
                1_000_000,
                &format!("The `{}` of the group `default`; 0 for that of the preset `simple`.", setting.key()),
            ),
        )
    })
}

pub(super) fn integer(maximum: u64, description: &str) -> ObjectBuilder {
    ObjectBuilder::new()
        .schema_type(Type::Integer)
        .minimum(Some(0))
        .maximum(Some(maximum))
        .description(Some(description))
}

/// The lease duration for a `visibility_timeout_ms`.
pub(super) fn lease_for(timeout_ms: u64) -> Result<u64, Refusal> {
    if timeout_ms > LEASE_MAX_MS {
        return Err(Refusal::parameter(format!("visibility_timeout_ms may be at most {LEASE_MAX_MS} (12 hours)")));
    }
    Ok(timeout_ms.max(1000))
}

const CAPS: [(&str, Setting); 2] =
    [("max_in_flight_per_partition", Setting::MaxInFlight), ("max_acked_ahead_per_partition", Setting::MaxAckedAhead)];
/// Enough for a routing key in which every byte is escaped.
const VALUE_BYTES_MAX: usize = 2048;

/// Declares a type that stands for a request body in the OpenAPI document, with a schema that is built at run time.
macro_rules! documented_body {
    ($name:ident, $schema:expr) => {
        struct $name;

        impl utoipa::PartialSchema for $name {
            fn schema() -> utoipa::openapi::RefOr<utoipa::openapi::Schema> {
                $schema.into()
            }
        }

        impl utoipa::ToSchema for $name {}
    };
}
pub(super) use documented_body;
