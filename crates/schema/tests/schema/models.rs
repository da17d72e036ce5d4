//! Edits of a model, in the shapes that pydantic and zod generate.

use mortarmq_schema::Change;
use serde_json::{Value, json};

use crate::compare::change;
use crate::{DRAFT_7, assert_refused};

fn typed(name: &str) -> Value {
    json!({"type": name})
}

fn nullable(schema: &Value) -> Value {
    json!({"anyOf": [schema, {"type": "null"}]})
}

/// An object whose fields are required unless their names end in `?`.
fn model(fields: &Value) -> Value {
    let fields = fields.as_object().unwrap();
    let properties: Value = fields.iter().map(|(name, field)| (name.trim_end_matches('?'), field.clone())).collect();
    let required = Vec::from_iter(fields.keys().filter(|name| !name.ends_with('?')));
    json!({"type": "object", "properties": properties, "required": required})
}

fn variant(tag: &str) -> Value {
    model(&json!({"id": typed("integer"), "kind": {"const": tag, "type": "string"}}))
}

fn with_field(mut model: Value, name: &str, field: Value) -> Value {
    model["properties"][name] = field;
    model
}

fn tagged(variants: &[Value]) -> Value {
    let references = Vec::from_iter((0..variants.len()).map(|index| json!({"$ref": format!("#/$defs/{index}")})));
    let definitions: Value = variants.iter().enumerate().map(|(index, it)| (index.to_string(), it.clone())).collect();
    json!({"oneOf": references, "$defs": definitions, "discriminator": {"propertyName": "kind", "mapping": references}})
}

#[track_caller]
fn assert_widens(narrow: &Value, wide: &Value) {
    assert_eq!(change(narrow, wide), Ok(Change::Widened), "{narrow} to {wide}");
    assert_refused(change(wide, narrow), "backward compatible");
}

#[test]
fn field_types_widen() {
    let text = typed("string");
    let pair = |second: &Value| json!({"prefixItems": [text, second], "maxItems": 2});
    for (narrow, wide) in [
        (text.clone(), nullable(&text)),
        (nullable(&typed("integer")), json!({"type": ["number", "null"]})),
        (json!({"type": ["integer", "null"]}), nullable(&typed("number"))),
        (json!({"enum": ["a", "b"]}), json!({"type": "string", "maxLength": 1, "pattern": "^[a-z]$"})),
        (json!({"enum": ["a", "b"]}), json!({"oneOf": [{"const": "a"}, {"const": "b"}, {"const": 1}]})),
        (nullable(&typed("boolean")), json!({"enum": [true, false, null, "auto"]})),
        (json!({"exclusiveMinimum": 0}), json!({"minimum": 0})),
        (json!({"type": "integer", "exclusiveMinimum": 0}), json!({"minimum": 1, "multipleOf": 0.5})),
        (json!({"format": "uuid"}), json!({"format": "password", "x-label": "a"})),
        (pair(&text), pair(&nullable(&text))),
        (pair(&text), json!({"items": text})),
        (json!({"propertyNames": {"enum": ["a"]}}), json!({"propertyNames": {"enum": ["a", "b"]}})),
        (json!({"patternProperties": {"^a": text}}), json!({"patternProperties": {"^a": nullable(&text)}})),
        (variant("a"), json!({"type": "object", "additionalProperties": true})),
        (
            json!({"allOf": [model(&json!({"a": text})), model(&json!({"b": text}))]}),
            model(&json!({"a": text, "b?": text})),
        ),
        (
            json!({"if": variant("a"), "then": {"required": ["a", "b"]}}),
            json!({"if": variant("a"), "then": {"required": ["a"]}}),
        ),
        (json!({"dependentRequired": {"a": ["b", "c"]}}), json!({"dependentRequired": {"a": ["b"]}})),
    ] {
        assert_widens(&model(&json!({"v": narrow})), &model(&json!({"v": wide})));
    }

    let tuple = |rest: &Value| json!({"$schema": DRAFT_7, "items": [text], "additionalItems": rest});
    assert_widens(&tuple(&json!(false)), &tuple(&text));
}

#[test]
#[ignore = "slow"]
fn tagged_union_grows() {
    let [paid, sent, lost] = ["paid", "sent", "lost"].map(variant);
    let noted = with_field(paid.clone(), "note", typed("string"));
    let old = tagged(&[paid.clone(), sent.clone()]);

    assert_widens(&paid, &old);
    assert_widens(&old, &tagged(&[noted.clone(), sent.clone()]));
    assert_widens(&old, &tagged(&[lost, sent.clone(), noted.clone()]));
    assert_widens(&old, &nullable(&json!({"oneOf": [noted, sent]})));
    assert_refused(change(&old, &tagged(&[paid, sent, model(&json!({"kind": typed("string")}))])), "may overlap");

    let many = Vec::from_iter((0..200).map(|index| variant(&index.to_string())));
    assert_eq!(change(&tagged(&many[1..]), &tagged(&many)), Ok(Change::Widened));
}

#[test]
fn variant_with_a_default_tag_needs_its_own_field() {
    let variant = |tag: &str, field: &str| model(&json!({"kind?": {"const": tag}, field: typed("string")}));
    let old = tagged(&[variant("a", "x"), variant("b", "y")]);

    assert_widens(&old, &tagged(&[variant("a", "x"), variant("b", "y"), variant("c", "z")]));
    assert_refused(change(&old, &tagged(&[variant("a", "x"), variant("b", "y"), variant("c", "x")])), "may overlap");
}

#[test]
fn declared_property_is_not_new() {
    let text = with_field(typed("object"), "a", typed("string"));
    let number = with_field(typed("object"), "a", typed("number"));
    for old in [
        json!({"allOf": [text]}),
        json!({"type": "object", "anyOf": [text, number]}),
        json!({"anyOf": [number, typed("object")]}),
        json!({"type": "object", "if": true, "then": text}),
        json!({"type": "object", "patternProperties": {"a": typed("string")}}),
        json!({"type": "object", "unevaluatedProperties": typed("string")}),
        json!({"const": {"a": "x"}}),
    ] {
        assert!(change(&old, &number).is_err(), "{old}");
    }
}

#[test]
fn error_names_the_field_inside_a_union() {
    let version = |note| tagged(&[variant("a"), with_field(variant("b"), "note", note)]);

    let error = change(&version(nullable(&typed("string"))), &version(typed("string")));
    assert_refused(error, "not backward compatible: 'type' at '/$defs/1/properties/note' became stricter");
}
