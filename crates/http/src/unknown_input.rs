//! Rejects input that a route would ignore although it shows that the caller meant something else, such as `ack?setle=nack` or
//! `purge?group=billing`. Anything else that is unknown, such as a cache buster, is ignored.
//!
//! The inputs of each route come from its OpenAPI annotation.

use std::collections::HashMap;

use axum::http::request::Parts;
use axum::http::{HeaderMap, Method};
use utoipa::openapi::path::{Operation, ParameterIn};
use utoipa::openapi::{OpenApi, RefOr};

use crate::body::{self, Fields, RawBody};
use crate::parameters::Parameters;
use crate::refusal::Refusal;

/// The inputs of all routes, by path template.
pub(crate) struct KnownInputs {
    routes: HashMap<String, Vec<RouteInputs>>,
    /// The `Mortar-` headers of any route. A client may send them with all of its requests.
    headers: Vec<String>,
}

struct RouteInputs {
    method: Method,
    parameters: Vec<String>,
    headers: Vec<String>,
    has_body: bool,
    is_ack: bool,
    /// Whether the route changes state or selects messages, so that ignoring one of [`OPTIONS`] does harm.
    is_strict: bool,
}

impl KnownInputs {
    pub(crate) fn new(document: OpenApi) -> Self {
        let mut routes = HashMap::<_, Vec<_>>::new();
        let mut headers = Vec::new();
        for (path, item) in document.paths.paths {
            let methods = [Method::GET, Method::POST, Method::PUT, Method::PATCH, Method::DELETE];
            for (method, operation) in methods.into_iter().zip([item.get, item.post, item.put, item.patch, item.delete])
            {
                let Some(operation) = operation else { continue };
                let inputs = RouteInputs::new(method, operation);
                headers.extend(inputs.headers.iter().filter(|name| name.starts_with("Mortar-")).cloned());
                routes.entry(path.clone()).or_default().push(inputs);
            }
        }

        headers.sort();
        headers.dedup();
        Self { routes, headers }
    }

    /// Checks a request whose body has been read.
    pub(crate) fn check(&self, route: &str, parts: &Parts, body: &RawBody) -> Result<(), Refusal> {
        let inputs = self.routes.get(route).and_then(|all| all.iter().find(|inputs| inputs.method == parts.method));
        let Some(inputs) = inputs else { return Ok(()) };

        self.check_headers(inputs, &parts.headers)?;
        if parts.uri.query().is_some() {
            inputs.check_query(&Parameters::new(parts.uri.clone()))?;
        }

        if inputs.is_strict && !inputs.has_body {
            for name in names_in(body.bytes()?) {
                if inputs.is_option(&name) {
                    return Err(inputs.refuse(&format!("{name:?} in the body")));
                }
            }
        }
        Ok(())
    }

    fn check_headers(&self, inputs: &RouteInputs, headers: &HeaderMap) -> Result<(), Refusal> {
        for name in headers.keys() {
            let name = name.as_str();
            if name.starts_with("ide") && resembles(name, "idempotency-key") && !headers.contains_key("idempotency-key")
            {
                return Err(Refusal::parameter(format!("unknown header {name}; did you mean Idempotency-Key?")));
            }

            let bare = name.strip_prefix("x-").unwrap_or(name);
            if !bare.starts_with("mortar") || name.starts_with("mortar-header-") {
                continue;
            }
            if inputs.is_ack && name == "mortar-delay-ms" {
                return Err(inputs.refuse("the header mortar-delay-ms"));
            }
            if self.headers.iter().any(|known| known.eq_ignore_ascii_case(name)) {
                continue;
            }

            if let Some(known) = self.headers.iter().find(|known| resembles(bare, known)) {
                return Err(Refusal::parameter(format!("unknown header {name}; did you mean {known}?")));
            }
            if name.starts_with("mortar-") {
                return Err(inputs.refuse(&format!("the header {name}")));
            }
        }
        Ok(())
    }
}

impl RouteInputs {
    fn new(method: Method, operation: Operation) -> Self {
        let mut parameters = Vec::new();
        let mut headers = Vec::new();
        for parameter in operation.parameters.into_iter().flatten() {
            match parameter {
                RefOr::T(found) if found.parameter_in == ParameterIn::Query => parameters.push(found.name),
                RefOr::T(found) if found.parameter_in == ParameterIn::Header => headers.push(found.name),
                _ => {}
            }
        }

        let id = operation.operation_id.unwrap_or_default();
        let is_strict = method != Method::GET
            || matches!(id.as_str(), "consume" | "job" | "job_by_id" | "list_jobs" | "peek" | "list_dead_letters")
            || id.starts_with("count_")
            || id.starts_with("search_");
        Self { method, parameters, headers, has_body: operation.request_body.is_some(), is_ack: id == "ack", is_strict }
    }

    fn check_query(&self, query: &Parameters) -> Result<(), Refusal> {
        if query.names().count() > NAMES_MAX {
            return Err(Refusal::parameter(format!("too many query parameters: the limit is {NAMES_MAX}")));
        }

        for name in query.names() {
            if self.parameters.iter().any(|known| *known == name) {
                if SINGLE_VALUED.contains(&&*name) && query.is_ambiguous(&name) {
                    return Err(Refusal::parameter(format!("{name} is given twice, with different values")));
                }
                continue;
            }

            if let Some(known) = self.parameters.iter().find(|known| resembles(&name, known)) {
                return Err(Refusal::parameter(format!("unknown query parameter {name:?}; did you mean {known}?")));
            }

            // A client may repeat the group and the partition of its consume. A receipt handle names its partition anyway.
            let is_redundant = self.is_ack && name == "partition";
            if self.is_strict && !is_redundant && self.is_option(&name) {
                return Err(self.refuse(&format!("{name:?} in the query")));
            }
        }
        Ok(())
    }

    fn is_option(&self, name: &str) -> bool {
        // A short name is one letter away from many harmless ones: `rate` from `date`, for example.
        let matches =
            |option: &&str| if option.len() < 5 { name.eq_ignore_ascii_case(option) } else { resembles(name, option) };
        OPTIONS.iter().any(matches) || (self.is_ack && SETTLE_OPTIONS.iter().any(matches))
    }

    /// The error for an input that this route does not take. It lists those that it does.
    fn refuse(&self, input: &str) -> Refusal {
        let mut text = format!("this route does not take {input}");
        if !self.parameters.is_empty() {
            text += &format!("; its query parameters are {}", self.parameters.join(", "));
        } else if self.has_body {
            text += "; its options go in the JSON body";
        }
        if !self.headers.is_empty() {
            text += &format!("; its headers are {}", self.headers.join(", "));
        }
        Refusal::parameter(text)
    }
}

/// Checks the body of an ack whose handle is in the query. Only the keys in `read` have an effect, so no other may ask for one.
pub(crate) fn check_ack_body(body: &[u8], read: &[&str]) -> Result<(), Refusal> {
    let mut names = names_in(body);
    names.retain(|name| !read.contains(&name.as_str()));
    // A consumer may send back the message that it received.
    if names.iter().any(|name| name == "delivery_id") {
        names.retain(|name| name != "lease_ms");
    }

    for name in names {
        if name == "receipt_handles" {
            return Err(Refusal::parameter(
                "send receipt_handle in the query or receipt_handles in the body, not both",
            ));
        }
        if resembles(&name, "result") || resembles(&name, "result_error") {
            return Err(Refusal::parameter(
                r#"send a result as a JSON object in the body: {"result": VALUE} or {"result_error": TEXT}"#,
            ));
        }
        if SETTLE_OPTIONS.iter().any(|option| resembles(&name, option)) && name != "ack" {
            let text = format!("an ack does not take {name:?} in the body; use the query, as in settle=nack");
            return Err(Refusal::parameter(text));
        }
    }
    Ok(())
}

/// The keys of a JSON object, or the words of anything else, such as a form or JSON whose quotes a shell has removed.
fn names_in(body: &[u8]) -> Vec<String> {
    if let Ok(Fields(fields)) = body::parse::<Fields<'_>>(body) {
        return fields.into_iter().map(|(name, _)| name).collect();
    }

    let words = body.split(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_').filter(|word| !word.is_empty());
    words.take(NAMES_MAX).map(|word| String::from_utf8_lossy(word).into_owned()).collect()
}

/// Whether `given` is `known` but for case, punctuation, a suffix such as a unit, or a typo.
fn resembles(given: &str, known: &str) -> bool {
    if given.len() > known.len() + EXTRA_BYTES_MAX {
        return false;
    }
    let normalize = |name: &str| name.replace(|letter: char| !letter.is_alphanumeric(), "").to_lowercase();
    // A URL that was copied from HTML has `&amp;` between its parameters.
    let given = normalize(given.trim_start_matches("amp;"));
    let known = normalize(known);

    let stem = known.strip_suffix("ms").unwrap_or(&known);
    let typos_max = if known.len() < 9 { 1 } else { 2 };
    given.strip_prefix(stem).is_some_and(|suffix| SUFFIXES.contains(&suffix))
        || strsim::osa_distance(&given, &known) <= typos_max
}

/// The options, of any route, that select messages or decide what happens to them.
const OPTIONS: &[&str] = &[
    "delay_ms",
    "delivery_lease_ms",
    "dry",
    "dry_run",
    "extend",
    "from",
    "group",
    "idempotency_key",
    "key",
    "key_encoding",
    "lease_ms",
    "limit",
    "mandatory",
    "max",
    "max_payload_bytes",
    "offset",
    "partition",
    "payload_encoding",
    "peek",
    "priority",
    "producer_seq",
    "rate",
    "reason",
    "receipt_handle",
    "routing_key",
    "sequence",
    "settle",
    "start",
    "tail",
    "ttl_ms",
    "visibility_timeout_ms",
    "wait",
    "wait_ms",
];
/// The names with which a caller asks for something other than a final ack.
const SETTLE_OPTIONS: &[&str] = &[
    "action",
    "dead",
    "delay_ms",
    "delivery_lease_ms",
    "extend",
    "lease_ms",
    "nack",
    "postpone",
    "reason",
    "release",
    "requeue",
    "result",
    "settle",
];
/// The parameters for which taking the first of two values would route, settle or remove the wrong thing.
const SINGLE_VALUED: &[&str] =
    &["dry_run", "extend", "group", "if_unused", "mandatory", "receipt_handle", "receive", "routing_key", "settle"];
const SUFFIXES: &[&str] = &["", "id", "messages", "ms", "name", "s", "sec", "seconds", "secs"];
/// These two bound the time spent on comparing names.
const NAMES_MAX: usize = 100;
const EXTRA_BYTES_MAX: usize = 12;
