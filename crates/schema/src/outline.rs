//! The structure of a schema document: its draft, its subschemas and the targets of its references.
//!
//! # Invariants
//!
//! Every reference names a subschema of the same document, and the document is a single resource if it has references.
//! A dynamic reference therefore has one possible target, like a plain one.

use std::collections::{BTreeMap, BTreeSet};

use jsonschema::Draft;
use serde_json::Value;

use crate::compare::ANNOTATIONS;
use crate::error::SchemaError;
use crate::json::{self, Rounded, join, members};
use crate::number::FLOAT_INTEGER_MAX;

/// The size limit of a schema document.
pub const DOCUMENT_BYTES_MAX: usize = 256 << 10;

/// An index of the subschemas of a document.
pub(crate) struct Outline<'a> {
    pub(crate) draft: Draft,
    /// The subschemas by JSON Pointer.
    pub(crate) subschemas: BTreeMap<String, &'a Value>,
    anchors: BTreeMap<&'a str, &'a Value>,
    /// The distinct values of `pattern` and keys of `patternProperties`.
    patterns: BTreeSet<&'a str>,
    /// The pointers of the subschemas inside unknown keywords, such as `/components/schemas/a`, that references name.
    pub(crate) embedded: BTreeSet<String>,
    /// The fragments of the references that may still add to `embedded`.
    pending: Vec<String>,
}

impl<'a> Outline<'a> {
    pub(crate) fn new(root: &'a Value) -> Result<Self, SchemaError> {
        let draft = root.get("$schema").map_or(Some(Draft::Draft202012), draft_of);
        let draft =
            draft.ok_or_else(|| SchemaError::at("$schema", "", "must be draft 2020-12, 2019-09, 07, 06 or 04"))?;
        let mut outline = Self {
            draft,
            subschemas: BTreeMap::new(),
            anchors: BTreeMap::new(),
            patterns: BTreeSet::new(),
            embedded: BTreeSet::new(),
            pending: Vec::new(),
        };
        outline.add(root, String::new())?;
        while let Some(pointer) = outline.pending.pop() {
            outline.add_embedded(root, pointer)?;
        }
        outline.check_references()?;
        Ok(outline)
    }

    /// Returns the subschema that `schema` refers to.
    pub(crate) fn target(&self, schema: &Value) -> Option<&'a Value> {
        let fragment = self.fragment(schema)?;
        if fragment.is_empty() || fragment.starts_with('/') {
            self.subschemas.get(&fragment).copied()
        } else {
            self.anchors.get(fragment.as_str()).copied()
        }
    }

    fn fragment(&self, schema: &Value) -> Option<String> {
        let reference = self.reference_keywords().iter().find_map(|keyword| schema.get(keyword))?;
        percent_decode(reference.as_str()?.strip_prefix('#')?)
    }

    pub(crate) fn reference_keywords(&self) -> &'static [&'static str] {
        match self.draft {
            Draft::Draft202012 => &["$ref", "$dynamicRef"],
            Draft::Draft201909 => &["$ref", "$recursiveRef"],
            _ => &["$ref"],
        }
    }

    pub(crate) fn id_keyword(&self) -> &'static str {
        if self.draft == Draft::Draft4 { "id" } else { "$id" }
    }

    /// Returns a copy of the document without the keywords that `unwanted` selects.
    pub(crate) fn without(&self, unwanted: impl Fn(&str, &Value) -> bool) -> Value {
        let mut root = self.subschemas[""].clone();
        for pointer in self.subschemas.keys() {
            if let Some(Value::Object(keywords)) = root.pointer_mut(pointer) {
                keywords.retain(|keyword, value| !unwanted(keyword, value));
            }
        }
        root
    }

    fn add(&mut self, schema: &'a Value, pointer: String) -> Result<(), SchemaError> {
        if pointer.len() > POINTER_BYTES_MAX {
            return Err(SchemaError(format!(
                "the path to a subschema exceeds the maximum of {POINTER_BYTES_MAX} bytes"
            )));
        }
        for (keyword, value) in members(schema) {
            self.add_keyword(schema, keyword, value).map_err(|problem| SchemaError::at(keyword, &pointer, &problem))?;
            for (suffix, child) in subschemas_of(keyword, value) {
                self.add(child, format!("{pointer}/{keyword}{suffix}"))?;
            }
        }
        self.pending.extend(self.fragment(schema));
        self.subschemas.insert(pointer, schema);
        if self.subschemas.len() > SUBSCHEMAS_MAX {
            return Err(SchemaError(format!("document exceeds the maximum of {SUBSCHEMAS_MAX} subschemas")));
        }
        Ok(())
    }

    /// Adds the target of a reference if it is inside an unknown keyword of the root. Embedded subschemas never overlap, so that no
    /// value is read in two ways.
    fn add_embedded(&mut self, root: &'a Value, pointer: String) -> Result<(), SchemaError> {
        let Some(keyword) = pointer.split('/').nth(1) else { return Ok(()) };
        let Some(schema @ (Value::Object(_) | Value::Bool(_))) = root.pointer(&pointer) else { return Ok(()) };
        let is_known =
            self.draft.is_known_keyword(keyword) || holds_subschemas(keyword) || ANNOTATIONS.contains(&keyword);
        let prefix = format!("{pointer}/");
        if is_known || prefix.match_indices('/').any(|(end, _)| self.embedded.contains(&prefix[..end])) {
            return Ok(());
        }

        // `0` follows `/` in ASCII.
        for (inner, _) in self.subschemas.extract_if(prefix..format!("{pointer}0"), |_, _| true) {
            self.embedded.remove(&inner);
        }
        self.embedded.insert(pointer.clone());
        self.add(schema, pointer)
    }

    fn add_keyword(&mut self, schema: &'a Value, keyword: &str, value: &'a Value) -> Result<(), String> {
        let anchor = match keyword {
            "$anchor" | "$dynamicAnchor" => value.as_str(),
            _ if keyword == self.id_keyword() => value.as_str().and_then(anchor_in_id),
            _ => None,
        };
        if anchor.and_then(|name| self.anchors.insert(name, schema)).is_some_and(|other| !std::ptr::eq(other, schema)) {
            return Err("repeats the name of another anchor".to_owned());
        }
        match keyword {
            "pattern" => value.as_str().map_or(Ok(()), |pattern| self.add_pattern(pattern)),
            "patternProperties" => members(value).try_for_each(|(pattern, _)| self.add_pattern(pattern)),
            "$schema" if draft_of(value) != Some(self.draft) => Err("must name the draft of the root".to_owned()),
            "$recursiveRef" if value != "#" => Err(EXTERNAL.to_owned()),
            "multipleOf" if value.as_f64().is_some_and(|divisor| divisor >= FLOAT_INTEGER_MAX) => {
                Err("must be less than 2^53".to_owned())
            }
            "const" | "enum" | "default" | "examples" => Ok(()),
            _ if !holds_subschemas(keyword) && has_external_reference(keyword, value) => Err(EXTERNAL.to_owned()),
            _ => Ok(()),
        }
    }

    fn add_pattern(&mut self, pattern: &'a str) -> Result<(), String> {
        self.patterns.insert(pattern);
        if pattern.len() > PATTERN_BYTES_MAX || self.patterns.len() > PATTERNS_MAX {
            return Err(format!("exceeds the maximum of {PATTERNS_MAX} patterns of {PATTERN_BYTES_MAX} bytes each"));
        }
        Ok(())
    }

    fn check_references(&self) -> Result<(), SchemaError> {
        let has_base = |schema: &Value| schema[self.id_keyword()].as_str().is_some_and(|id| anchor_in_id(id).is_none());
        let has_nested_base = self.subschemas.iter().any(|(pointer, schema)| !pointer.is_empty() && has_base(schema));
        for (pointer, schema) in &self.subschemas {
            let mut keywords = self.reference_keywords().iter().filter(|keyword| schema.get(keyword).is_some());
            let Some(keyword) = keywords.next() else { continue };
            let problem = if keywords.next().is_some() {
                "cannot be combined with a second reference; use 'allOf'"
            } else if has_nested_base {
                "cannot be used in a document that has an '$id' below the root"
            } else if self.target(schema).is_none() {
                "does not point to a subschema of this document"
            } else {
                continue;
            };
            return Err(SchemaError::at(keyword, pointer, problem));
        }
        Ok(())
    }
}

/// The subschemas for the elements of an array, however the draft spells them.
pub(crate) struct Items<'a> {
    pub(crate) prefix: &'a [Value],
    pub(crate) rest: Option<&'a Value>,
}

impl<'a> Items<'a> {
    pub(crate) fn new(schema: &'a Value, draft: Draft) -> Self {
        match (schema.get("items"), &schema["prefixItems"]) {
            (Some(Value::Array(prefix)), _) => Self { prefix, rest: schema.get("additionalItems") },
            (rest, Value::Array(prefix)) if draft == Draft::Draft202012 => Self { prefix, rest },
            (rest, _) => Self { prefix: &[], rest },
        }
    }

    pub(crate) fn at(&self, index: usize) -> Option<&'a Value> {
        self.prefix.get(index).or(self.rest)
    }
}

/// Parses a schema document.
pub(crate) fn parse_document(document: &str) -> Result<Value, SchemaError> {
    if document.len() > DOCUMENT_BYTES_MAX {
        return Err(SchemaError(format!("document exceeds the maximum of {DOCUMENT_BYTES_MAX} bytes")));
    }
    let parsed = json::parse(document, DEPTH_MAX).map_err(|problem| SchemaError(format!("document {problem}")))?;
    if let Some(offset) = parsed.rounded.first().map(Rounded::offset) {
        return Err(SchemaError(format!("the number at byte {offset} does not fit a 64-bit integer or float")));
    }
    match parsed.value {
        Value::Object(_) | Value::Bool(true) => Ok(parsed.value),
        _ => Err(SchemaError("document must be a JSON object or true".to_owned())),
    }
}

/// Parses a schema document, and removes its formats if it turns them off.
pub(crate) fn parse_effective(document: &str) -> Result<Value, SchemaError> {
    let root = parse_document(document)?;
    if root[VALIDATE_FORMATS] != false {
        return Ok(root);
    }
    Ok(Outline::new(&root)?.without(|keyword, _| keyword == "format"))
}

/// Returns the subschemas in a keyword's value, each with its JSON Pointer relative to that value.
pub(crate) fn subschemas_of<'a>(keyword: &str, value: &'a Value) -> Vec<(String, &'a Value)> {
    match value {
        _ if !holds_subschemas(keyword) => Vec::new(),
        _ if NAMED.contains(&keyword) => members(value).map(|(name, child)| (join("", name), child)).collect(),
        Value::Array(children) => {
            children.iter().enumerate().map(|(index, child)| (format!("/{index}"), child)).collect()
        }
        _ => vec![(String::new(), value)],
    }
}

pub(crate) fn holds_subschemas(keyword: &str) -> bool {
    NAMED.contains(&keyword) || IN_PLACE.contains(&keyword) || DESCENDING.contains(&keyword)
}

/// Returns the name in an identifier such as `#name`, which older drafts use as an anchor.
pub(crate) fn anchor_in_id(id: &str) -> Option<&str> {
    id.strip_prefix('#').filter(|name| !name.is_empty())
}

fn draft_path(uri: &Value) -> Option<&str> {
    let uri = uri.as_str()?;
    let uri = uri.strip_prefix("https://").or_else(|| uri.strip_prefix("http://"))?;
    uri.strip_suffix('#').unwrap_or(uri).strip_prefix("json-schema.org/")
}

fn draft_of(uri: &Value) -> Option<Draft> {
    match draft_path(uri)? {
        "draft/2020-12/schema" | UNDATED => Some(Draft::Draft202012),
        "draft/2019-09/schema" => Some(Draft::Draft201909),
        "draft-07/schema" => Some(Draft::Draft7),
        "draft-06/schema" => Some(Draft::Draft6),
        "draft-04/schema" => Some(Draft::Draft4),
        _ => None,
    }
}

fn has_external_reference(name: &str, value: &Value) -> bool {
    match value {
        Value::String(reference) => matches!(name, "$ref" | "$dynamicRef") && !reference.starts_with('#'),
        Value::Array(elements) => elements.iter().any(|element| has_external_reference("", element)),
        _ => members(value).any(|(name, member)| has_external_reference(name, member)),
    }
}

fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (hex, rest) = part.split_at_checked(2).filter(|(hex, _)| !hex.starts_with('+'))?;
        bytes.push(u8::from_str_radix(hex, 16).ok()?);
        bytes.extend(rest.bytes());
    }
    String::from_utf8(bytes).ok()
}

/// The keywords whose subschemas apply to the same value as their parent.
pub(crate) const IN_PLACE: [&str; 9] =
    ["allOf", "anyOf", "oneOf", "not", "if", "then", "else", "dependentSchemas", "dependencies"];

/// The keywords that map names to subschemas.
const NAMED: [&str; 6] =
    ["properties", "patternProperties", "dependentSchemas", "dependencies", "$defs", "definitions"];

/// The remaining keywords with subschemas, which apply to parts of a value.
const DESCENDING: [&str; 9] = [
    "additionalProperties",
    "unevaluatedProperties",
    "propertyNames",
    "items",
    "prefixItems",
    "additionalItems",
    "unevaluatedItems",
    "contains",
    "contentSchema",
];

/// The root's keyword that turns the checks of formats off.
pub(crate) const VALIDATE_FORMATS: &str = "x-validate-formats";
/// The path that stands for the latest draft.
const UNDATED: &str = "schema";
const EXTERNAL: &str = "refers outside the document; a reference must start with '#'";
pub(crate) const DEPTH_MAX: usize = 64;

// These bound the memory of a compiled schema, which stores a path per subschema and an automaton per pattern.
const SUBSCHEMAS_MAX: usize = 16_384;
const POINTER_BYTES_MAX: usize = 1024;
const PATTERNS_MAX: usize = 128;
const PATTERN_BYTES_MAX: usize = 1024;
