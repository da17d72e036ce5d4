use mortarmq_schema::{Change, DOCUMENT_BYTES_MAX, Schema, SchemaError, compare, warnings};
use serde_json::{Value, json};

use crate::{DRAFT_4, DRAFT_7, assert_refused, chain, compiled, nested};

fn compile(document: Value) -> Result<Schema, SchemaError> {
    Schema::compile(&document.to_string())
}

#[test]
fn document_is_an_object_or_true_within_the_limits() {
    for document in ["false", "null", "1", "\"a\"", "[]"] {
        assert_refused(Schema::compile(document), "object or true");
    }
    let padded = |bytes: usize| format!("true{}", " ".repeat(bytes - 4));
    Schema::compile(&padded(DOCUMENT_BYTES_MAX)).unwrap();
    assert_refused(Schema::compile(&padded(DOCUMENT_BYTES_MAX + 1)), "maximum of 262144");
    Schema::compile(&nested(r#"{"items":"#, "true", "}", 64)).unwrap();
    assert_refused(Schema::compile(&nested(r#"{"items":"#, "true", "}", 65)), "deeper than 64");
    assert_refused(Schema::compile("{"), "not valid JSON");
    assert_refused(Schema::compile(r#"{"maximum":0.10000000000000000001}"#), "number at byte 11");
    assert_refused(compile(json!({"properties": {"a": {"type": "text"}}})), "/properties/a/type");
    assert_refused(compile(json!({"enum": 1})), "/enum");
    assert_refused(compile(json!({"$schema": "https://secret.invalid/"})), "$schema");
    assert_refused(compile(json!({"items": {"$schema": DRAFT_4}})), "$schema");
    let objects = json!({"const": vec![json!({"": 0}); 30_000]}).to_string();
    assert_refused(Schema::compile(&nested(r#"{"items":"#, &objects, "}", 30)), "memory");
}

#[test]
fn external_reference_is_refused_anywhere_and_not_echoed() {
    for target in ["https://secret.invalid/a.json", "file:///secret", "secret.json#/a", ""] {
        for reference in [json!({"$ref": target}), json!({"$dynamicRef": target})] {
            for document in [
                json!({"$defs": {"unused": reference}}),
                json!({"properties": {"const": {"anyOf": [reference]}}}),
                json!({"x-extension": [{"a": reference}]}),
                json!({"$schema": DRAFT_7, "$ref": "#/definitions/a", "definitions": {"a": {}}, "not": reference}),
                reference,
            ] {
                assert_refused(compile(document), "outside the document");
            }
        }
    }
    assert_refused(compile(json!({"$ref": "#/secret"})), "does not point");
    assert_refused(compile(json!({"$ref": "#/default", "default": {}})), "does not point");
    assert_refused(compile(json!({"items": {"$id": "https://secret.invalid/", "$ref": "#"}})), "$id");
    compiled(&json!({"properties": {"$ref": {"type": "string"}}, "const": {"$ref": "data"}}));
}

#[test]
fn local_references_resolve_in_every_form() {
    let draft_2019 = "https://json-schema.org/draft/2019-09/schema";
    for mut document in [
        json!({"items": {"$ref": "#/$defs/a~1b%20c"}, "$defs": {"a/b c": {"type": "array"}}}),
        json!({"items": {"$ref": "#a"}, "$defs": {"b": {"$anchor": "a", "type": "array"}}}),
        json!({"items": {"$dynamicRef": "#a"}, "$dynamicAnchor": "a"}),
        json!({"items": {"$ref": "#"}, "$id": "https://json-schema.org/draft/2020-12/schema"}),
        json!({"items": {"$recursiveRef": "#"}, "$recursiveAnchor": true, "$schema": draft_2019}),
        json!({"items": {"$ref": "#a"}, "definitions": {"b": {"$id": "#a", "type": "array"}}, "$schema": DRAFT_7}),
        json!({"items": {"$ref": "#a"}, "definitions": {"b": {"id": "#a", "type": "array"}}, "$schema": DRAFT_4}),
    ] {
        document["type"] = json!("array");
        let schema = compiled(&document);
        assert_eq!(schema.validate(b"[[]]"), Ok(()), "{document}");
        assert_refused(schema.validate(b"[1]"), "'type' at '/0'");
    }
}

#[test]
fn reference_cycle_must_descend() {
    let root = json!({"$ref": "#"});
    for document in [
        json!({"allOf": [root]}),
        json!({"anyOf": [true, root]}),
        json!({"oneOf": [root]}),
        json!({"not": root}),
        json!({"if": root}),
        json!({"if": true, "else": root}),
        json!({"dependentSchemas": {"a": root}}),
        json!({"$dynamicAnchor": "a", "not": {"$dynamicRef": "#a"}}),
        chain(5, |next| next, root.clone()),
        root,
    ] {
        assert_refused(compile(document), "cycle");
    }
}

#[test]
fn reference_chains_and_doubling_are_bounded() {
    compiled(&chain(30, |next| next, json!(true)));
    assert_refused(compile(chain(31, |next| next, json!(true))), "more than 32");
    assert_refused(compile(chain(7000, |next| next, json!(true))), "more than 32");
    for keyword in ["allOf", "anyOf", "oneOf"] {
        assert_refused(compile(chain(14, |next| json!({keyword: [next, next]}), json!(true))), "too costly");
        assert_refused(compile(chain(100, |next| json!({keyword: [next, next]}), json!(true))), "more than");
    }
    let unevaluated = nested(r#"{"unevaluatedProperties":false,"allOf":["#, "true", "]}", 25);
    assert_refused(Schema::compile(&unevaluated), "too costly");
}

#[test]
#[ignore = "slow"]
fn long_descending_chain_compiles_and_drops() {
    let schema = compiled(&chain(5000, |next| json!({"items": next}), json!(false)));
    assert_eq!(schema.validate(nested("[", "", "]", 256).as_bytes()), Ok(()));
    let schema = compiled(&chain(60, |next| json!({"items": next}), json!(false)));
    assert_refused(schema.validate(nested("[", "", "]", 61).as_bytes()), "/0/0");
    let link = |next| json!({"properties": {"a": next, "b": next}, "unevaluatedProperties": next});
    let schema = compiled(&chain(1000, link, json!(false)));
    assert_eq!(schema.validate(br#"{"a":{"c":1}}"#), Ok(()));
}

#[test]
#[ignore = "slow"]
fn patterns_must_be_linear_and_small() {
    for (pattern, cause) in [
        ("(?=a)", "look-around"),
        ("(?<!a)b", "look-around"),
        (r"(a)\1", "back-reference"),
        (r"(?<a>b)\k<a>", "back-reference"),
        ("(", "not a valid regular expression: unclosed group"),
        (r"\p{Nothing}", "not a valid regular expression"),
        (&nested("(", "a", ")", 500), "nested"),
        ("((a|b){1000}){1000}", "too large"),
        (&format!("^{}.{{1,999}}$", "(a)".repeat(100)), "too large"),
    ] {
        assert_refused(compile(json!({"pattern": pattern})), cause);
        assert_refused(compile(json!({"patternProperties": {pattern: {"type": "null"}}})), cause);
        assert_refused(compile(json!({"patternProperties": {pattern: {}}, "additionalProperties": false})), cause);
    }
    let patterns: Vec<_> = (0..129).map(|index| json!({"pattern": format!("a{index}")})).collect();
    assert_refused(compile(json!({"anyOf": patterns})), "128 patterns");
    for pattern in [r"^\p{L}+$", r"^[\w.-]{1,255}$", "^.{1,100}$"] {
        assert_eq!(compiled(&json!({"pattern": pattern})).validate(b"\"abc\""), Ok(()));
    }
    let payload = format!("\"{}!\"", "a".repeat(100_000));
    assert_refused(compiled(&json!({"pattern": "^(a+)+$"})).validate(payload.as_bytes()), "'pattern'");
}

#[test]
#[ignore = "slow"]
fn everyday_patterns_compile() {
    for (pattern, text) in [
        ("^[^@]{1,64}@[^@]{1,255}$", "é@a"),
        (r"^\S.{0,254}$", "a b"),
        (r"^https://\S{1,2048}$", "https://a"),
        (r"^\p{Lu}\p{L}{1,9}$", "Éa"),
    ] {
        let schema = compiled(&json!({"pattern": pattern, "patternProperties": {pattern: false}}));

        assert_eq!(schema.validate(json!(text).to_string().as_bytes()), Ok(()));
        assert_refused(schema.validate(b"\" \""), "'pattern'");
        assert!(schema.validate(json!({text: 1}).to_string().as_bytes()).is_err());
    }
}

#[test]
#[ignore = "slow"]
fn large_patterns_share_a_budget() {
    let patterns = |count| (0..count).map(|index| format!("^{index}{}.{{1,300}}$", "(a)".repeat(60)));
    let values = |count| json!({"anyOf": Vec::from_iter(patterns(count).map(|source| json!({"pattern": source})))});
    let names: Value = patterns(9).map(|source| (source, false)).collect();

    compiled(&values(4));
    assert_refused(compile(values(9)), "all patterns may compile to 64 MiB");
    assert_refused(compile(json!({"patternProperties": names})), "all patterns may compile to 64 MiB");
}

#[test]
fn ignored_keywords_cause_warnings() {
    let warnings = |document: serde_json::Value| mortarmq_schema::warnings(&document.to_string());
    for (document, expected) in [
        (json!({"nullable": true}), "'nullable' at the root is an unknown keyword"),
        (json!({"properties": {"a": {"note": 1}}}), "'note' at '/properties/a'"),
        (json!({"items": {"format": "emial"}}), "'emial' is an unknown format"),
    ] {
        Schema::compile_new(&document.to_string()).unwrap();
        let found = warnings(document);
        assert!(found.len() == 1 && found[0].contains(expected), "{found:?}");
    }

    let correct = json!({"title": "a", "x-team": 1, "const": {"b": 1}, "properties": {"c": {"format": "email"}}});
    assert_eq!(warnings(correct), [""; 0]);
    assert_eq!(warnings(json!({"allOf": vec![json!({"typ": 1}); 50]})).len(), 10);
}

#[test]
fn new_schema_cannot_have_a_check_that_is_ignored() {
    let old_draft = json!({"$schema": crate::DRAFT_4, "const": 1}).to_string();
    for (document, cause) in [
        (r#"{"require":["id"]}"#, "'require' at the root would check nothing; write 'required'"),
        (r#"{"properties":{"a":{"maxlength":1}}}"#, "'maxlength' at '/properties/a'"),
        (r#"{"items":{"min_length":1}}"#, "write 'minLength'"),
        (r#"{"tpye":"string"}"#, "write 'type'"),
        (&old_draft, "name a draft that has it"),
        (r#"{"required":["a"],"required":[]}"#, "repeats a member name at byte 18"),
    ] {
        assert_refused(Schema::compile_new(document).map(drop), cause);
        assert_eq!(Schema::compile(document).unwrap().validate(b"{}"), Ok(()), "stored schemas must keep compiling");
    }
    Schema::compile_new(r#"{"x-require":1,"id":1,"properties":{"require":{},"typ":{}},"const":{"typ":1}}"#).unwrap();
}

#[test]
fn invalid_keyword_says_what_was_expected() {
    for (document, cause) in [
        (json!({"type": "Object"}), r#""object","string"], found 'Object'"#),
        (json!({"type": ["string", "None"]}), "found 'None'"),
        (json!({"$schema": DRAFT_7, "items": {"type": "int"}}), "'/items/type' is invalid: expected one of"),
        (json!({"required": true}), "expected array, found boolean"),
        (json!({"minLength": -1}), "expected at least 0"),
    ] {
        assert_refused(compile(document), cause);
    }
}

#[test]
fn reference_into_unknown_keyword() {
    let document = |leaf: Value| {
        let schemas = json!({"list": {"items": {"$ref": "#/defs/leaf"}}});
        let parts =
            json!([{"$ref": "#/components/schemas/list"}, {"items": {"$ref": "#/components/schemas/list/items"}}]);
        json!({"allOf": parts, "components": {"schemas": schemas}, "defs": {"leaf": leaf}}).to_string()
    };
    let narrow = document(json!({"type": "string", "pattern": "^a"}));
    let wide = document(json!({"type": "string"}));

    let schema = Schema::compile(&narrow).unwrap();
    assert!(warnings(&narrow).is_empty());
    assert_eq!(schema.validate(br#"["a"]"#), Ok(()));
    assert_refused(schema.validate(br#"["b"]"#), "'pattern' at '/0'");
    assert_eq!(compare(&narrow, &wide), Ok(Change::Widened));
    assert_refused(compare(&wide, &narrow), "pattern");

    assert_refused(Schema::compile(&document(json!({"enum": 1}))), "expected array");
    assert_refused(Schema::compile(&document(json!({"$ref": "#/defs/leaf"}))), "cycle");
    assert_refused(Schema::compile(&document(json!({"$ref": "#/defs"}))), "does not point");
}

#[test]
fn undated_draft_is_the_latest() {
    let schema = compiled(&json!({"$schema": "http://json-schema.org/schema#", "prefixItems": [{"type": "null"}]}));
    assert_refused(schema.validate(b"[1]"), "expected null");
}

#[test]
fn formats_can_be_turned_off() {
    let properties = json!({"format": {"type": "string", "format": "date-time"}});
    let [on, off, misspelled] = [json!(true), json!(false), json!("no")]
        .map(|flag| json!({"x-validate-formats": flag, "properties": properties}).to_string());
    let naive = br#"{"format":"2026-01-31T12:00:00"}"#;

    let schema = Schema::compile(&off).unwrap();
    assert_eq!(schema.validate(naive), Ok(()));
    assert_refused(schema.validate(br#"{"format":1}"#), "'type'");
    assert_refused(Schema::compile(&on).unwrap().validate(naive), "date-time");

    assert_eq!(compare(&on, &off), Ok(Change::Widened));
    assert_refused(compare(&off, &on), "format");
    assert!(warnings(&misspelled)[0].contains("true or false"));
}
