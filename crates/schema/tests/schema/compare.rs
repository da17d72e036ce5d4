use mortarmq_schema::{Change, Incompatible, Schema, compare};
use serde_json::{Value, json};

use crate::{DRAFT_4, DRAFT_7, assert_refused, chain, compiled};

pub(crate) fn change(old: &Value, new: &Value) -> Result<Change, Incompatible> {
    let _ = (compiled(old), compiled(new));
    compare(&old.to_string(), &new.to_string())
}

#[test]
fn annotations_and_spelling_are_not_changes() {
    let old = r#"{"maximum":1.0,"properties":{"title":{"title":"a"}}}"#;
    assert_eq!(compare(old, r#"{"properties":{"title":{"default":1}}, "maximum":1,"$comment":""}"#), Ok(Change::Same));
    assert_refused(compare(old, r#"{"maximum":1,"properties":{}}"#), "no longer has 'title'");
    assert_refused(compare(r#"{"const":{"title":1}}"#, r#"{"const":{"title":2}}"#), "'const'");
}

#[test]
fn each_rule_allows_one_direction() {
    for (narrow, wide, keyword) in [
        (json!({"type": "integer"}), json!({"type": ["number", "null"]}), "type"),
        (json!({"enum": [1]}), json!({"enum": [1.0, 2]}), "enum"),
        (json!({"const": 1}), json!({"enum": [1, 2]}), "const"),
        (json!({"minimum": 2}), json!({"minimum": 1.5}), "minimum"),
        (json!({"maximum": u64::MAX - 1}), json!({"maximum": u64::MAX}), "maximum"),
        (json!({"maxLength": 1}), json!({"minLength": 0}), "maxLength"),
        (json!({"multipleOf": 0.3}), json!({"multipleOf": 0.1}), "multipleOf"),
        (json!({"pattern": "a", "format": "email"}), json!({"format": "email"}), "pattern"),
        (json!({"uniqueItems": true}), json!({"uniqueItems": false}), "uniqueItems"),
        (json!({"required": ["a", "b"]}), json!({"required": ["b"]}), "required"),
        (json!({"additionalProperties": false}), json!({"additionalProperties": {"type": "null"}}), "additional"),
        (json!({"items": {"type": "null"}}), json!({"items": true}), "'type' at '/items'"),
        (json!({"anyOf": [{"const": 1}]}), json!({"anyOf": [{"const": 2}, {"const": 1}]}), "anyOf"),
        (json!({"allOf": [{"minimum": 1}, {"maximum": 2}]}), json!({"allOf": [{"maximum": 3}]}), "allOf"),
        (json!({"oneOf": [{"type": "null"}], "not": false}), json!({"not": false}), "oneOf"),
        (json!({"$ref": "#/$defs/a", "$defs": {"a": {"const": 1}}}), json!({"enum": [1, 2]}), "const"),
        (json!({"items": {"$ref": "#"}, "maxItems": 1}), json!({"items": {"$ref": "#"}, "maxItems": 2}), "maxItems"),
    ] {
        assert_eq!(change(&narrow, &wide), Ok(Change::Widened), "{narrow}");
        assert_refused(change(&wide, &narrow), keyword);
    }
    assert_refused(change(&json!({}), &json!({"$schema": DRAFT_7})), "'$schema'");
}

#[test]
fn properties_can_be_added_but_not_removed() {
    let version = |properties| json!({"properties": properties, "required": ["id"]});
    let (integer, string) = (json!({"type": "integer"}), json!({"type": "string"}));
    let old = version(json!({"id": integer, "name": string}));
    assert_eq!(change(&old, &version(json!({"id": integer, "name": string, "email": string}))), Ok(Change::Widened));
    assert_refused(change(&old, &version(json!({"id": string, "name": string}))), "'type' at '/properties/id'");
    assert_refused(change(&old, &version(json!({"id": integer}))), "not backward compatible");
    assert_refused(change(&version(json!({})), &old), "/properties/id");
    assert_refused(change(&old, &json!({})), "'properties'");
    assert_eq!(change(&json!({"allOf": [{"type": "object"}, old]}), &json!({"type": "object"})), Ok(Change::Widened));
    assert_eq!(change(&json!({"items": old}), &json!({"items": {}})), Ok(Change::Widened));
}

#[test]
fn unchanged_keyword_is_compared_through_its_references() {
    let version =
        |values, limit| json!({"not": {"$ref": "#/$defs/a"}, "$defs": {"a": {"enum": values}}, "maximum": limit});
    assert_eq!(change(&version(json!([1]), 5), &version(json!([1]), 6)), Ok(Change::Widened));
    assert_refused(change(&version(json!([1]), 5), &version(json!([1, 2]), 5)), "'not'");
}

#[test]
#[ignore = "slow"]
fn comparison_is_bounded() {
    let (narrow, wide) = (json!({"maximum": 1}), json!({"maximum": 2}));
    let double = |next: Value| json!({"anyOf": [{"items": next}, {"items": next}]});
    let (old, new) = (chain(100, double, narrow.clone()), chain(100, double, wide.clone()));
    assert_eq!(change(&old, &new), Ok(Change::Widened));
    assert_refused(change(&new, &old), "'anyOf'");
    let descend = |next| json!({"items": next});
    assert_refused(change(&chain(2000, descend, narrow), &chain(2000, descend, wide)), "too complex");
    let root = json!({"$ref": "#"});
    assert_refused(change(&chain(100, descend, root.clone()), &chain(101, descend, root)), "too complex");
    let values = |count| json!({"enum": Vec::from_iter(0..count)});
    assert_eq!(change(&values(40_000), &values(40_001)), Ok(Change::Widened));
    let constants = |count| json!({"anyOf": Vec::from_iter((0..count).map(|value| json!({"const": value})))});
    assert_eq!(change(&constants(4000), &constants(4001)), Ok(Change::Widened));
}

#[test]
#[ignore = "slow"]
fn many_unions_are_bounded() {
    let union = |index, limit| {
        let name = format!("p{index}");
        json!({"anyOf": [{"properties": {&name: {"maximum": limit}}}, {"properties": {&name: {"type": "null"}}}]})
    };
    let all =
        |last| json!({"allOf": Vec::from_iter((0..40).map(|index| union(index, if index == 39 { last } else { 1 })))});

    assert_eq!(change(&all(1), &all(2)), Ok(Change::Widened));
    assert_refused(change(&all(2), &all(1)), "backward compatible");
}

#[test]
fn missing_rule_says_cannot_prove() {
    for (old, new) in [
        (json!({"pattern": "^a$"}), json!({"pattern": "^[ab]$"})),
        (json!({"pattern": "^a$"}), json!({"maxLength": 1})),
        (json!({"format": "uri"}), json!({"format": "uri-reference"})),
        (json!({"type": "integer", "minimum": 1, "maximum": 2}), json!({"enum": [1, 2]})),
        (json!({"unevaluatedItems": false, "maxItems": 1}), json!({"unevaluatedItems": false})),
        (json!({}), json!({"$schema": DRAFT_7})),
    ] {
        assert_refused(change(&old, &new), "cannot prove");
    }
}

/// Tries every change of one keyword in a schema of two. The declared property is required or unconstrained, because a
/// new optional property may reject old payloads by design.
#[test]
#[ignore = "slow"]
fn widened_schema_accepts_every_old_sample() {
    let keywords = json!([
        {}, {"type": "integer"}, {"const": 1}, {"enum": [1, "a"]}, {"minimum": 1}, {"exclusiveMinimum": true},
        {"properties": {"a": {}}}, {"properties": {"a": {"type": "string"}}, "required": ["a"]},
        {"additionalProperties": false}, {"additionalProperties": {"type": "string"}}, {"patternProperties": {"a": {}}},
        {"unevaluatedProperties": false}, {"prefixItems": [{}]}, {"items": {"type": "string"}}, {"items": [{}]},
        {"additionalItems": false}, {"contains": {"type": "string"}}, {"minContains": 0},
        {"$ref": "#/definitions/a", "definitions": {"a": {"maximum": 1}}}, {"not": {"enum": [1]}},
        {"anyOf": [{"const": 1}, {"type": "array"}]}, {"anyOf": [{"enum": [1]}, {"type": "array"}]},
    ]);
    let samples =
        ["0", "1", "2", "1.5", "\"a\"", "[]", "[1]", "[1,\"a\"]", "{}", r#"{"a":1}"#, r#"{"a":"a"}"#, r#"{"b":1}"#];
    let keywords = keywords.as_array().unwrap();
    for draft in ["https://json-schema.org/draft/2020-12/schema", DRAFT_4] {
        let mut versions = Vec::new();
        for (index, first) in keywords.iter().enumerate() {
            for second in &keywords[..=index] {
                let mut document = json!({"$schema": draft});
                document
                    .as_object_mut()
                    .unwrap()
                    .extend([first, second].into_iter().flat_map(|part| part.as_object().unwrap().clone()));
                if let Ok(schema) = Schema::compile(&document.to_string()) {
                    versions.push((
                        [first, second],
                        document.to_string(),
                        samples.map(|sample| schema.validate(sample.as_bytes()).is_ok()),
                    ));
                }
            }
        }
        assert!(versions.len() > 150, "{}", versions.len());
        for (old_parts, old, old_accepts) in &versions {
            for (_, new, new_accepts) in
                versions.iter().filter(|(parts, ..)| parts.iter().any(|part| old_parts.contains(part)))
            {
                if let Some(lost) = (0..samples.len()).find(|&index| old_accepts[index] && !new_accepts[index]) {
                    assert!(compare(old, new).is_err(), "{old} to {new} loses {}", samples[lost]);
                }
            }
        }
    }
}
