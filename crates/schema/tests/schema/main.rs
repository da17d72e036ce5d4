//! Tests of the public API. Test threads have 2 MiB stacks, like the broker's.

mod compare;
mod compile;
mod models;
mod soundness;
mod validate;

use mortarmq_schema::Schema;
use serde_json::{Map, Value, json};

const DRAFT_4: &str = "http://json-schema.org/draft-04/schema#";
const DRAFT_7: &str = "http://json-schema.org/draft-07/schema#";

fn compiled(document: &Value) -> Schema {
    Schema::compile(&document.to_string()).unwrap()
}

/// Builds the definitions `a0` to `aN`. Each is `link` applied to a reference to the next, and the last is `end`.
fn chain(length: usize, link: impl Fn(Value) -> Value, end: Value) -> Value {
    let definition = |index| (format!("a{index}"), link(json!({"$ref": format!("#/$defs/a{}", index + 1)})));
    let mut definitions: Map<_, _> = (0..length).map(definition).collect();
    definitions.insert(format!("a{length}"), end);
    json!({"$ref": "#/$defs/a0", "$defs": definitions})
}

fn nested(open: &str, inner: &str, close: &str, depth: usize) -> String {
    format!("{}{inner}{}", open.repeat(depth), close.repeat(depth))
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, impl std::error::Error>, fragment: &str) {
    let message = result.expect_err(fragment).to_string();
    assert!(message.contains(fragment), "{message:?} lacks {fragment:?}");
    assert!(message.contains("schema") && message.len() <= 2048 && !message.contains("secret"), "{message}");
}
