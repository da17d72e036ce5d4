//! Checks the compatibility rules against the validator, with generated schemas, edits and payloads.

use mortarmq_schema::{Schema, compare};
use mortarmq_util::Rng;
use serde_json::{Value, json};

use crate::{DRAFT_4, DRAFT_7};

#[test]
#[ignore = "slow"]
fn accepted_edit_loses_no_payload() {
    let seeds = std::env::var("MORTARMQ_CASES").map_or(300, |text| text.parse().unwrap());
    let mut widenings = 0;
    let mut narrowings = 0;

    for seed in 0..seeds {
        let mut generator = Generator::new(seed);
        let payloads: Vec<_> = (0..150).map(|_| generator.value(2).to_string()).collect();
        let versions = generator.versions(&payloads);

        for (old, before) in &versions {
            for (new, after) in versions.iter().filter(|(_, after)| after != before) {
                let is_accepted = compare(old, new).is_ok();
                if let Some(lost) = (0..payloads.len()).find(|&index| before[index] && !after[index]) {
                    assert!(!is_accepted, "seed {seed}: {old} to {new} loses {}", payloads[lost]);
                    narrowings += 1;
                }
                widenings += u64::from(is_accepted);
            }
        }
    }

    println!("{widenings} widenings accepted, {narrowings} narrowings refused");
    assert!(widenings > seeds && narrowings > seeds, "the generator no longer exercises the rules");
}

struct Generator {
    rng: Rng,
    draft: &'static str,
    /// Each seed uses a few keywords, so that they meet often.
    keywords: Vec<&'static str>,
}

impl Generator {
    fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let draft = *rng.pick(&[DRAFT_4, DRAFT_7, DRAFT_2020, DRAFT_2020]);
        let family: Vec<_> = rng.pick(&FAMILIES).split(' ').collect();

        let mut keywords = vec!["type"];
        for _ in 0..3 {
            keywords.extend([*rng.pick(&family), *rng.pick(&family), *rng.pick(&GENERAL)]);
        }
        Self { rng, draft, keywords }
    }

    /// Returns a series of edited documents, each with the payloads that it accepts.
    fn versions(&mut self, payloads: &[String]) -> Vec<(String, Vec<bool>)> {
        let mut schema = self.schema(2);
        let mut versions = Vec::new();
        for _ in 0..6 {
            // Under a negation, no property may be added, so the exception for undeclared properties does not apply.
            let mut document = json!({"$schema": self.draft, "definitions": {"a": schema}});
            let reference = json!({"$ref": "#/definitions/a"});
            if self.keywords.contains(&"properties") {
                document["not"] = reference;
            } else {
                document["allOf"] = json!([reference]);
            }

            if let Ok(compiled) = Schema::compile(&document.to_string()) {
                let accepts = payloads.iter().map(|payload| compiled.validate(payload.as_bytes()).is_ok());
                versions.push((document.to_string(), accepts.collect()));
            }
            self.edit(&mut schema);
        }
        versions
    }

    fn edit(&mut self, schema: &mut Value) {
        let Value::Object(keywords) = schema else { return *schema = self.schema(1) };
        let keyword = self.rng.choose(&Vec::from_iter(keywords.keys().cloned())).cloned().unwrap_or_default();

        match (self.rng.below(8), keywords.get_mut(&keyword)) {
            (0, _) => drop(keywords.remove(&keyword)),
            (1, _) => *schema = json!({*self.rng.pick(&["anyOf", "oneOf", "allOf"]): [self.schema(1), schema]}),
            (2, _) | (_, None) => self.add_keyword(schema, 1),
            (3, Some(Value::Array(branches))) if keyword.ends_with("Of") => branches.push(self.schema(1)),
            (_, Some(Value::Array(list))) if keyword.ends_with("Of") => self.edit(list.last_mut().unwrap()),
            (4.., Some(named)) if named.get("a").is_some() && keyword != "const" => self.edit(&mut named["a"]),
            (4.., Some(child)) if child.is_object() => self.edit(child),
            (_, Some(value)) => *value = self.keyword(&keyword, 1),
        }
    }

    fn schema(&mut self, depth: u32) -> Value {
        let mut schema = json!({});
        for _ in 0..self.rng.between(1, 2 + u64::from(depth)) {
            self.add_keyword(&mut schema, depth);
        }
        schema
    }

    fn add_keyword(&mut self, schema: &mut Value, depth: u32) {
        for keyword in self.rng.pick(&self.keywords).split('+') {
            schema[keyword] = self.keyword(keyword, depth);
        }
    }

    fn subschema(&mut self, depth: u32) -> Value {
        if depth > 0 && self.rng.percent(70) {
            return self.schema(depth - 1);
        }

        let keyword = *self.rng.pick(&["type", "type", "enum", "maximum"]);
        json!({keyword: self.keyword(keyword, 0)})
    }

    fn keyword(&mut self, keyword: &str, depth: u32) -> Value {
        let name = *self.rng.pick(&NAMES);
        match keyword {
            "type" if self.rng.coin() => json!(self.rng.pick(&TYPES)),
            "type" => json!([self.rng.pick(&TYPES[..4]), self.rng.pick(&TYPES[4..])]),
            "const" => self.value(1),
            "enum" => json!([self.value(0), self.value(1)]),
            "required" => json!([name]),
            "pattern" => json!(name),
            "format" => json!(self.rng.pick(&["hostname", "ipv4", "unknown"])),
            "multipleOf" => json!(self.rng.pick(&[0.5, 1.0, 1.5, 2.0])),
            "uniqueItems" => json!(self.rng.coin()),
            "exclusiveMinimum" | "exclusiveMaximum" if self.draft == DRAFT_4 => json!(self.rng.coin()),
            _ if keyword.ends_with("imum") => json!(self.rng.pick(&[0.0, 0.5, 1.0, 2.0])),
            _ if keyword.starts_with('m') => json!(self.rng.below(3)),
            "dependentRequired" => json!({"b": [name]}),
            "dependencies" if self.rng.coin() => json!({"b": [name]}),
            "properties" | "patternProperties" | "dependencies" | "dependentSchemas" => {
                json!({name: self.subschema(depth), *self.rng.pick(&NAMES): self.subschema(depth)})
            }
            "allOf" | "anyOf" | "oneOf" | "prefixItems" => json!([self.subschema(depth), self.subschema(depth)]),
            "items" if self.draft != DRAFT_2020 && self.rng.coin() => json!([self.subschema(depth)]),
            "items" | "additionalProperties" if self.rng.one_in(5) => json!({"$ref": "#/definitions/a"}),
            _ if self.draft != DRAFT_4 && self.rng.one_in(4) => json!(self.rng.one_in(4)),
            _ => self.subschema(depth),
        }
    }

    fn value(&mut self, depth: u32) -> Value {
        let length = self.rng.below(4);
        match self.rng.below(3) {
            0 if depth > 0 => (0..length).map(|_| self.value(depth - 1)).collect(),
            1 if depth > 0 => (0..length).map(|_| (*self.rng.pick(&NAMES), self.value(depth - 1))).collect(),
            _ => {
                let scalars = json!([null, true, false, -1, 0, 0.5, 1, 1.0, 1.5, 2, 3, "", "a", "b", "ab"]);
                self.rng.pick(scalars.as_array().unwrap()).clone()
            }
        }
    }
}

const DRAFT_2020: &str = "https://json-schema.org/draft/2020-12/schema";
const NAMES: [&str; 3] = ["a", "b", "ab"];
const TYPES: [&str; 7] = ["null", "integer", "string", "array", "boolean", "number", "object"];

/// Keywords that are joined by `+` are added together.
const GENERAL: [&str; 9] = ["enum", "const", "allOf", "anyOf", "oneOf", "oneOf", "not", "if+then", "if+else"];
const FAMILIES: [&str; 6] = [
    "minimum maximum minimum+exclusiveMinimum maximum+exclusiveMaximum exclusiveMinimum multipleOf",
    "minLength maxLength pattern format",
    "items prefixItems additionalItems unevaluatedItems contains minContains maxContains minItems maxItems uniqueItems",
    "properties required additionalProperties",
    "properties patternProperties additionalProperties unevaluatedProperties",
    "required propertyNames minProperties maxProperties dependencies dependentRequired dependentSchemas properties",
];
