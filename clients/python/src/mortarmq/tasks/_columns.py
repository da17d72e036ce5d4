"""Shows from pydantic's schema that values survive JSON, which spares decoding and comparing each of them.

A check takes a column of values, such as one field of all the models in a list, so that built-in functions run the
loops. It refuses nothing: what it doubts is left to the full comparison.
"""

import math
from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from operator import attrgetter, itemgetter
from typing import Any

from pydantic_core import SchemaSerializer, SchemaValidator, core_schema

type Check = Callable[[list[Any], Iterable[Any]], None]
"""Takes values and their JSON, to which it adds `UNSET`. Raises one of `DOUBTS` unless all would arrive unchanged."""

DOUBTS = (ValueError, OverflowError, KeyError)
UNSET = "mortarmq_unset"
"""In the JSON of a model, lists the fields that were not set. Leaving them out would run their factories again."""

_PRIMITIVES = {"bool": bool, "int": int, "float": float, "str": str}
_SCALARS = {*_PRIMITIVES, "uuid", "decimal", "date", "time", "datetime", "timedelta", "enum", "literal"}
_KNOWN_KEYS = {
    "definitions": {"schema", "definitions"},
    "definition-ref": {"schema_ref"},
    "default": {"schema", "default", "default_factory", "default_factory_takes_data"},
    "nullable": {"schema"},
    "list": {"items_schema"},
    "dict": {"keys_schema", "values_schema"},
    "model": {"schema", "cls", "config", "generic_origin", "custom_init", "root_model"},
    "model-fields": {"fields", "model_name", "computed_fields"},
    "model-field": {"schema", "frozen", "validation_alias", "serialization_alias"},
}
"""The parts of a schema that the checks account for. Any other may change or refuse a value."""
_KNOWN_CONFIG = {"title", "from_attributes", "extra_fields_behavior", "validate_by_alias", "validate_by_name"}


def check_of(schema: Any, definitions: dict[str, Any]) -> Check:
    """Raises one of `DOUBTS` for a schema that needs the full comparison, such as one with a validator or a union.

    Args:
        definitions: The shared schemas by their references. Each is replaced by its check at its first use.
    """
    if schema["type"] in _SCALARS:
        return _scalar_check(schema)

    _require_known(schema)
    match schema["type"]:
        case "definitions":
            return check_of(schema["schema"], {it["ref"]: it for it in schema["definitions"]})
        case "definition-ref":
            # A definition is absent while its check is built, so a recursive type, which has no depth limit, raises.
            found = definitions.pop(schema["schema_ref"])
            check: Check = found if callable(found) else check_of(found, definitions)
            definitions[schema["schema_ref"]] = check
            return check
        case "nullable":
            return partial(_check_nullable, check_of(schema["schema"], definitions))
        case "list":
            return partial(_check_lists, check_of(schema["items_schema"], definitions))
        case "dict":
            _require(schema["keys_schema"] == {"type": "str"})
            return partial(_check_dicts, check_of(schema["values_schema"], definitions))
        case "model":
            return _model_check(schema, definitions)
        case _:
            # A field or a default only wraps a schema, since the JSON has every field.
            return check_of(schema["schema"], definitions)


def _scalar_check(schema: Any) -> Check:
    if schema["type"] in _PRIMITIVES and schema.keys() == {"type"}:
        return partial(_check_primitives, _PRIMITIVES[schema["type"]])

    _require("serialization" not in schema)
    column = core_schema.list_schema(schema)
    serializer, validator = SchemaSerializer(column), SchemaValidator(column)

    def check(values: list[Any], _: object) -> None:
        decoded = validator.validate_json(serializer.to_json(values, warnings="error"))
        _require(list(map(type, values)) == list(map(type, decoded)) and values == decoded)

    return check


def _model_check(schema: Any, definitions: dict[str, Any]) -> Check:
    config, inner = schema["config"], schema["schema"]
    _require(not (schema["custom_init"] or schema["root_model"]) and inner["type"] == "model-fields")
    _require_known(inner)
    _require(config.keys() <= _KNOWN_CONFIG and config.get("validate_by_alias", True))
    _require(config.get("extra_fields_behavior") != "allow" and not inner["computed_fields"])

    names = set(inner["fields"])
    fields: dict[str, tuple[str, Check]] = {}
    for name, field in inner["fields"].items():
        alias = field.get("serialization_alias", name)
        _require(alias == field.get("validation_alias", name) and alias not in fields and alias != UNSET)
        fields[alias] = name, check_of(field, definitions)

    def check(models: list[Any], encoded: Iterable[Any]) -> None:
        _require(set(map(type, models)) <= {schema["cls"]} and not any(map(attrgetter("__pydantic_extra__"), models)))
        attributes, objects = list(map(vars, models)), list(encoded)
        for alias, (name, check_field) in fields.items():
            check_field(list(map(itemgetter(name), attributes)), map(itemgetter(alias), objects))

        for fields_set, members in zip(map(attrgetter("__pydantic_fields_set__"), models), objects, strict=True):
            if fields_set != names:
                _require(fields_set < names)
                members[UNSET] = sorted(names - fields_set)

    return check


def _check_primitives(kind: type, values: list[Any], _: object) -> None:
    _require(set(map(type, values)) <= {kind})
    if kind is str:
        # Half of a surrogate pair raises.
        "".join(values).encode()
    elif kind is not bool:
        # An `int` with too many digits for a parser overflows.
        _require(all(map(math.isfinite, values)))


def _check_nullable(check: Check, values: list[Any], encoded: Iterable[Any]) -> None:
    forms = (form for value, form in zip(values, encoded, strict=True) if value is not None)
    check([it for it in values if it is not None], forms)


def _check_lists(check: Check, values: list[Any], encoded: Iterable[Any]) -> None:
    _require(set(map(type, values)) <= {list})
    check(list(chain.from_iterable(values)), chain.from_iterable(encoded))


def _check_dicts(check: Check, values: list[Any], encoded: Iterable[Any]) -> None:
    _require(set(map(type, values)) <= {dict})
    keys = list(chain.from_iterable(values))
    _check_primitives(str, keys, ())
    _require(UNSET not in keys)
    check(list(chain.from_iterable(map(dict.values, values))), chain.from_iterable(map(dict.values, encoded)))


def _require_known(schema: Any) -> None:
    _require(schema.keys() - {"type", "ref", "metadata"} <= _KNOWN_KEYS[schema["type"]])


def _require(condition: object) -> None:
    if not condition:
        raise ValueError("this needs the full comparison")
