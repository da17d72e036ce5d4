use mortarmq_schema::Schema;
use serde_json::{Value, json};

use crate::{DRAFT_7, assert_refused, chain, compiled, nested};

/// Returns an array of about 1 MiB that repeats `element` and ends with `last`.
fn large_array(element: &str, last: &str) -> Vec<u8> {
    format!("[{}{last}]", format!("{element},").repeat((1 << 20) / (element.len() + 1))).into_bytes()
}

#[test]
fn schema_can_be_shared_between_threads() {
    let schema = std::sync::Arc::new(compiled(&json!({"type": "null"})));
    assert_eq!(std::thread::spawn(move || schema.validate(b"null")).join().unwrap(), Ok(()));
}

#[test]
fn payload_is_exactly_one_json_text() {
    let schema = compiled(&json!(true));
    for payload in ["", "\u{feff}{}", "{} secret", "{}{}", "\"a\nb\"", "[1,]", "01", "-", "{\"a\" 1}", "[1}", "NaN"] {
        assert_refused(schema.validate(payload.as_bytes()), "not valid JSON");
    }
    assert_refused(schema.validate(b"\"\xff\""), "UTF-8");
    assert_refused(schema.validate(br#"["\ud800"]"#), "surrogate");
    let text = r#" { "b" : 0, "a" : [ -1.5E+1 , "é\"\ud83d\ude00", true,false,null, {}, [ ] ], "" : ",:]" } "#;
    let value: Value = serde_json::from_str(text).unwrap();
    assert_eq!(compiled(&json!({"const": value})).validate(text.as_bytes()), Ok(()));
    let disguised = br#"{"$serde_json::private::RawValue":"1"}"#;
    assert_refused(compiled(&json!({"type": "integer"})).validate(disguised), "'type'");
}

#[test]
fn repeated_name_is_rejected() {
    let schema = compiled(&json!({"properties": {"a": {"type": "integer"}}}));

    assert_refused(schema.validate(br#"{"a":"secret", "a":1}"#), "repeats a member name at byte 15");
    assert_refused(schema.validate(br#"[{"b":{"a":1,"\u0061":1}}]"#), "repeats a member name");
    assert_eq!(schema.validate(br#"{"a":1,"A":{"a":1},"b":[{"a":1},{"a":1}]}"#), Ok(()));
}

#[test]
fn violation_names_the_keyword_and_place_but_no_value() {
    let schema = compiled(&json!({
        "required": ["id"],
        "properties": {
            "id": {"type": "integer"}, "tag": {"enum": ["a"]}, "name": {"maxLength": 2}, "x": {"anyOf": [false]},
        },
        "additionalProperties": false,
    }));
    assert_eq!(schema.validate(r#"{"id":1,"name":"é😀"}"#.as_bytes()), Ok(()));
    assert_refused(schema.validate(b"{}"), "'required' at the root fails: 'id' is missing");
    assert_refused(schema.validate(br#"{"id":"secret"}"#), "'type' at '/id'");
    assert_refused(schema.validate(br#"{"id":1,"tag":"secret"}"#), "'enum' at '/tag'");
    assert_refused(schema.validate(br#"{"id":1,"name":"secret"}"#), "'maxLength' at '/name'");
    assert_refused(schema.validate(br#"{"id":1,"x":"secret"}"#), "'anyOf' at '/x'");
    let long_key = json!({"id": 1, "é".repeat(5000): "secret"}).to_string();
    assert_refused(schema.validate(long_key.as_bytes()), "'additionalProperties'");
}

#[test]
fn payload_may_nest_256_levels() {
    let branches = json!([{"type": "integer"}, {"type": "array", "items": {"$ref": "#"}, "uniqueItems": true},
        {"type": "object", "unevaluatedProperties": {"$ref": "#"}}]);
    let ordinary = json!({"anyOf": branches});
    let deepest = chain(13, |next| json!({"anyOf": [false, next]}), ordinary.clone());
    for schema in [&ordinary, &deepest].map(compiled) {
        for (open, close) in [("[", "]"), (r#"{"a":"#, "}")] {
            for depth in [3, 41, 256] {
                assert_eq!(schema.validate(nested(open, "1", close, depth).as_bytes()), Ok(()));
                assert_refused(schema.validate(nested(open, "null", close, depth).as_bytes()), "schema: ");
            }
            for depth in [257, 100_000] {
                assert_refused(
                    schema.validate(nested(open, "1", close, depth).as_bytes()),
                    "nests deeper than 256 levels",
                );
            }
        }
    }
    assert_refused(compiled(&ordinary).validate(nested("[", "null", "]", 256).as_bytes()), "'anyOf'");
}

#[test]
fn doubling_across_payload_levels_fits_in_the_budget() {
    let payload = nested("[", "1", "]", 100);
    let double = |next: Value| json!({"allOf": [{"items": next}, {"contains": next}]});
    let mut doubling = chain(100, double, json!({"type": "integer"}));
    assert_eq!(compiled(&doubling).validate(payload.as_bytes()), Ok(()));
    assert_refused(compiled(&doubling).validate(nested("[", "null", "]", 100).as_bytes()), "schema: ");
    doubling["not"] = json!({"$ref": doubling.as_object_mut().unwrap().remove("$ref")});
    assert_refused(compiled(&doubling).validate(payload.as_bytes()), "'not'");

    let mut recursive = double(json!({"$ref": "#"}));
    recursive["maxItems"] = json!(1);
    let schema = compiled(&recursive);
    assert_eq!(schema.validate(b"[[1]]"), Ok(()));
    assert_refused(schema.validate(format!("[{payload},1]").as_bytes()), "schema: ");
    let wide = chain(9, |next| json!({"allOf": [next, next]}), json!({"type": "array", "items": {"$ref": "#"}}));
    assert_refused(compiled(&wide).validate(payload.as_bytes()), "schema: ");
}

/// An exhausted validation fails its subschemas, which `not` must not turn into an acceptance.
#[test]
fn repeated_reads_run_out_of_budget_even_under_not() {
    let payload = json!(["a".repeat(100_000)]).to_string();
    let reads =
        |count| json!({"allOf": Vec::from_iter((1..=count).map(|least| json!({"items": {"minLength": least}})))});
    assert_eq!(compiled(&reads(10)).validate(payload.as_bytes()), Ok(()));
    assert_refused(compiled(&reads(200)).validate(payload.as_bytes()), "too costly");
    assert_refused(compiled(&json!({"not": reads(200)})).validate(payload.as_bytes()), "too costly");
}

#[test]
#[ignore = "slow"]
fn megabyte_of_tiny_elements_is_checked() {
    let schema =
        compiled(&json!({"anyOf": [{"items": {"type": "integer", "minimum": 0}}, {"items": {"type": "object"}}]}));
    assert_eq!(schema.validate(&large_array("0", "0")), Ok(()));
    assert_eq!(schema.validate(&large_array(r#"{"":0}"#, "{}")), Ok(()));
    assert_refused(schema.validate(&large_array("[]", "0")), "'anyOf'");
    let distinct: Vec<_> = (0..50_000).map(|index| u64::MAX - index).collect();
    let unique = compiled(&json!({"uniqueItems": true}));
    assert_eq!(unique.validate(json!(distinct).to_string().as_bytes()), Ok(()));
    assert_refused(unique.validate(br#"[{"a":1},{"a":1.0}]"#), "'uniqueItems'");
}

#[test]
#[ignore = "slow"]
fn large_enum_is_a_lookup() {
    let mut values: Vec<_> = (0..20_000).map(|index| json!(f64::from(index) + 0.5)).collect();
    values.extend([json!({"a": [1]}), json!("a"), json!(7)]);
    let schema = compiled(&json!({"items": {"enum": values}}));
    assert_eq!(schema.validate(&large_array("7.0", r#"{"a":[1e0]}"#)), Ok(()));
    assert_refused(schema.validate(br#"["a","7"]"#), "'enum' at '/1'");
}

#[test]
fn wide_pattern_runs_out_of_budget_but_ordinary_ones_do_not() {
    let text = "ab".repeat(100_000);
    for pattern in ["a[ab]{3000}c", "^(?:[ab]*a[ab]{30}){90}c", "^c|a[ab]{200}[ab]{100}c"] {
        assert_refused(
            compiled(&json!({"pattern": pattern})).validate(json!(text).to_string().as_bytes()),
            "too costly",
        );
        let names = compiled(&json!({"patternProperties": {pattern: false}}));
        assert_refused(names.validate(json!({&text: 1}).to_string().as_bytes()), "too costly");
    }
    for pattern in ["^[a-z]{1,200000}$", "^(?:[a-z+/]{4})*(?:[a-z+/]{2}==|[a-z+/]{3}=)?$"] {
        assert_eq!(compiled(&json!({"pattern": pattern})).validate(json!(text).to_string().as_bytes()), Ok(()));
    }
    let addresses = compiled(&json!({"items": {"pattern": r"^[\w.]{1,64}@[\w.]{1,255}$"}}));
    assert_eq!(addresses.validate(&large_array(r#""someone@example.com""#, "0")), Ok(()));
    assert_refused(compiled(&json!({"format": "regex"})).validate(json!(text).to_string().as_bytes()), "'format'");
}

#[test]
fn new_schema_cannot_ignore_case_in_many_large_classes() {
    let compile = |document: serde_json::Value| mortarmq_schema::Schema::compile_new(&document.to_string()).map(drop);
    let costly = format!("(?i){}", r"\p{Any}".repeat(9));
    let spread: Vec<_> = (0..9).map(|number| json!({"pattern": format!(r"{number}(?i:[\p{{Any}}])")})).collect();

    for document in [json!({"pattern": costly}), json!({"patternProperties": {costly: {}}}), json!({"allOf": spread})] {
        assert!(compile(document).is_err_and(|error| error.to_string().contains("ignore case")));
    }
    for pattern in [r"\p{Any}".repeat(9), r"(?i)[a-z\d]\p{Greek}".repeat(20)] {
        assert!(compile(json!({"pattern": pattern})).is_ok(), "{pattern}");
    }
}

#[test]
fn numbers_are_exact_or_refused() {
    for (document, valid, invalid, reason) in [
        (r#"{"maximum":9007199254740992}"#, "9007199254740992", "9007199254740993", "'maximum'"),
        (r#"{"maximum":9007199254740992}"#, "9007199254740992.0", "9007199254740993.0", "'maximum'"),
        (r#"{"enum":[18446744073709551615]}"#, "1.8446744073709551615e19", "18446744073709551614", "'enum'"),
        (r#"{"minimum":-9223372036854775808}"#, "-9223372036854775808", "-9223372036854775809", "digits"),
        (r#"{"maximum":0.3}"#, "0.10000000000000000001", "0.30000000000000000001", "digits"),
        (r#"{"multipleOf":0.01}"#, "19.99", "19.991", "'multipleOf'"),
        (r#"{"multipleOf":2}"#, "1e30", "100000000000000000000000000001", "digits"),
        (r#"{"type":"integer"}"#, "100000000000000000000000000001", "1.00000000000000000001", "digits"),
        ("true", "1e308", "1e309", "exponent"),
        ("true", "-0e1000", "0e1001", "exponent"),
        ("true", "5e-324", "1e-400", "exponent"),
        ("true", "-0", "1e-9223372036854775808", "exponent"),
    ] {
        let schema = Schema::compile(document).unwrap();
        assert_eq!(schema.validate(valid.as_bytes()), Ok(()), "{valid}");
        assert_refused(schema.validate(invalid.as_bytes()), reason);
    }
}

#[test]
#[ignore = "slow"]
fn rounding_matters_only_where_it_is_checked() {
    let almost_one = "0.9999999999999999999999999999";
    for check in [json!({"multipleOf": 0.5}), json!({"type": "integer"}), json!({"minimum": 1}), json!({"enum": [1]})] {
        for (document, unchecked, checked) in [
            (json!({"properties": {"a": check, "b": {"maximum": 90}}}), r#"{"a":1,"b":N,"c":{"a":N}}"#, r#"{"a":N}"#),
            (json!({"properties": {"a": {}}, "additionalProperties": check}), r#"{"a":N}"#, r#"{"a":N,"b":N}"#),
            (json!({"patternProperties": {"a": check}}), "N", r#"{"a":N}"#),
            (json!({"prefixItems": [{"default": 1}], "items": check}), "[N,1]", "[N,N]"),
            (json!({"$schema": DRAFT_7, "items": [{}], "additionalItems": check}), "[N,1]", "[N,N]"),
            (json!({"contains": {"$ref": "#/$defs/a"}, "$defs": {"a": {"not": check}}}), "N", "[N]"),
            (json!({"anyOf": [{"type": ["number", "integer"]}, {"const": [{"a": 1}]}]}), "N", r#"[{"a":N}]"#),
        ] {
            let schema = compiled(&document);
            assert_eq!(schema.validate(unchecked.replace('N', almost_one).as_bytes()), Ok(()), "{document}");
            assert_refused(schema.validate(checked.replace('N', almost_one).as_bytes()), "too many digits");
        }
    }

    let recursive = compiled(&json!({"items": {"$ref": "#"}}));
    assert_eq!(recursive.validate(nested("[", almost_one, "]", 256).as_bytes()), Ok(()));
    assert_eq!(recursive.validate(&large_array("0.10000000000000001", "12345678901234567890.5")), Ok(()));
}

#[test]
fn known_formats_are_asserted() {
    for (format, valid) in [
        ("email", "a@example.com"),
        ("date-time", "2024-02-29T12:00:00Z"),
        ("uuid", "123e4567-e89b-12d3-a456-426614174000"),
        ("ipv4", "192.0.2.1"),
        ("hostname", "example.com"),
        ("uri", "https://example.com/"),
        ("uri-template", "/{id}"),
        ("duration", "P1D"),
        ("regex", "^a$"),
    ] {
        let schema = compiled(&json!({"format": format}));
        assert_eq!(schema.validate(json!(valid).to_string().as_bytes()), Ok(()));
        for invalid in ["secret {[(".to_owned(), "(é".repeat(300_000) + "{"] {
            assert_refused(schema.validate(json!(invalid).to_string().as_bytes()), "'format'");
        }
    }
    assert_eq!(compiled(&json!({"format": "unknown"})).validate(b"\"a\""), Ok(()));
}

#[test]
fn violation_says_what_was_expected() {
    for (keywords, cause) in [
        (json!({"type": "integer"}), "'type' at '/a~1b/0' fails: expected integer, found string"),
        (json!({"type": ["null", "integer"]}), "expected null or integer, found string"),
        (json!({"anyOf": [{"maxLength": 2}, {"type": "null"}]}), "expected at most 2, found 6"),
        (json!({"oneOf": [{"type": "integer"}, {"type": "null"}]}), "expected integer, found string"),
        (json!({"enum": ["a", 1]}), r#"expected one of ["a",1]"#),
        (json!({"enum": Vec::from_iter(0..5000)}), "expected one of [0,1,"),
        (json!({"const": "a"}), r#"expected "a""#),
        (json!({"pattern": "^a"}), "expected a match of '^a'"),
        (json!({"format": "uuid"}), "expected the format 'uuid'"),
        (json!({"format": "date-time"}), "with a time zone"),
    ] {
        let schema = compiled(&json!({"properties": {"a/b": {"items": keywords}}}));
        assert_refused(schema.validate(br#"{"a/b":["secret"]}"#), cause);
    }
}
