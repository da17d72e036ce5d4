"""Converts the arguments and the result of a function to JSON values and back, by its annotations."""

import functools
import inspect
import operator
import typing
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from types import NoneType, SimpleNamespace, UnionType
from typing import Any, NamedTuple, NoReturn

from .._handlers.checks import MAY_SKIP
from .._signatures import annotations_of, signature_of
from ..message import Publish
from ._key import digest_of, with_sorted_sets
from ._plain import Convert, plain_converter, without_alias


class Converter(NamedTuple):
    encode: Convert
    decode: Convert


class Codec:
    """Its methods raise `TypeError` for a value that does not match its annotation."""

    def __init__(
        self,
        name: str,
        function: Callable[..., object],
        provided: Collection[str],
        *,
        is_stable: bool = False,
        sends_defaults: bool = False,
    ) -> None:
        """The parameters that are `provided` by middleware are no arguments. `is_stable` applies to every call."""
        self._name = name
        self._is_stable = is_stable
        self._provided = provided
        self._signature = signature_of(function)
        with _needing_definitions(name):
            hints = _type_hints(function, provided)
            returns = _stored_type(hints.pop("return", Any))
            hints = {parameter: _without_sentinels(it) for parameter, it in hints.items()}

        self._parameters: dict[str, Converter] = {}
        self._other_keywords: Converter | None = None
        for parameter in self._signature.parameters.values():
            if parameter.name in provided:
                continue
            converter = _converter(hints.get(parameter.name, Any), f"{name}: the argument {parameter.name}")
            if parameter.kind is parameter.VAR_KEYWORD:
                self._other_keywords = converter
            else:
                self._parameters[parameter.name] = converter

        self._defaults = {
            it.name: it.default
            for it in self._signature.parameters.values()
            if it.name not in provided and it.default is not it.empty and not isinstance(it.default, sentinel)
        }
        self._sent_defaults = self._defaults if sends_defaults else {}
        self._positional_count = sum(it.kind is it.POSITIONAL_OR_KEYWORD for it in self._signature.parameters.values())
        self._result = _converter(returns | None if hasattr(function, MAY_SKIP) else returns, f"{name}: the result")

    def encode_arguments(
        self, args: tuple[object, ...], kwargs: Mapping[str, object], *, is_stable: bool = False
    ) -> dict[str, object]:
        """Leaves out the defaults, so that those of the worker's version apply, unless it `sends_defaults`.

        Args:
            is_stable: Whether equal calls need the same bytes in any process, as the broker compares those of a repeat.
        """
        named = dict(zip(self._signature.parameters, args, strict=False), **kwargs)
        self._check_call(args, kwargs, named)
        if self._sent_defaults:
            named = self._sent_defaults | named
        encoded = {name: self._convert(name, self._converter_of(name).encode, value) for name, value in named.items()}
        if not (is_stable or self._is_stable):
            return encoded
        names = [name for name in self._parameters | encoded if name in encoded]
        return {name: with_sorted_sets(named[name], encoded[name]) for name in names}

    def decode_arguments(self, payload: object) -> dict[str, object]:
        if not isinstance(payload, dict):
            raise TypeError(f"{self._name}: the message must be a JSON object of named arguments")

        self._check_call((), payload, payload)
        return {name: self._convert(name, self._converter_of(name).decode, value) for name, value in payload.items()}

    def encode_result(self, result: object) -> object:
        return self._convert(None, self._result.encode, result)

    def decode_result(self, result: object) -> object:
        return self._convert(None, self._result.decode, result)

    @functools.cached_property
    def default_digests(self) -> dict[str, str]:
        digests = {}
        for name, default in self._defaults.items():
            # No argument can equal a default that has no JSON form.
            with suppress(TypeError):
                encoded = self._convert(name, self._parameters[name].encode, default)
                digests[name] = digest_of(with_sorted_sets(default, encoded))
        return digests

    def _check_call(self, args: tuple[object, ...], kwargs: Mapping[str, object], named: Mapping[str, object]) -> None:
        # `bind` takes longer than the conversion, and the usual call has each parameter exactly once.
        is_unique = len(args) <= self._positional_count and len(named) == len(args) + len(kwargs)
        if is_unique and named.keys() == self._parameters.keys():
            return
        try:
            self._signature.bind(*args, **kwargs)
        except TypeError as error:
            raise TypeError(f"{self._name}: {error}") from None

    def _converter_of(self, name: str) -> Converter:
        if name in self._provided:
            raise TypeError(f"{self._name}: middleware provides {name}, so it cannot be an argument of a job")

        converter = self._parameters.get(name, self._other_keywords)
        assert converter is not None, "the signature has accepted an unknown argument"
        return converter

    def _convert(self, argument: str | None, convert: Convert, value: object) -> object:
        try:
            return convert(value)
        except (ValueError, OverflowError, RecursionError) as error:
            subject = "the result" if argument is None else f"the argument {argument}"
            raise TypeError(f"{self._name}: {subject} is invalid: {error}") from None


def encode_by_type(value: object) -> object:
    """For a value that has no annotation."""
    return _converter(type(value), "it").encode(value)


def encode_nested(value: object) -> object:
    """As `encode_by_type`, but also for the items of lists and dicts, so that they can be models or dates."""
    if value is None or isinstance(value, str | int | float):
        return JSON.encode(value)
    if isinstance(value, list | tuple):
        return [encode_nested(it) for it in value]
    if isinstance(value, Mapping):
        return JSON.encode({key: encode_nested(it) for key, it in value.items()})
    try:
        return converter_of(type(value), "it").encode(value)
    except TypeError as error:
        raise ValueError(str(error)) from None


def result_converter(function: Callable[..., object], subject: str) -> Converter:
    """For the value of any callable. Without a return annotation that is defined at run time, it must be plain JSON."""
    annotation: Any = Any
    with suppress(NameError, ImportError, KeyError, TypeError):
        target = function.func if isinstance(function, functools.partial) else function
        returns = {"return": annotations_of(target)["return"]}
        holder = SimpleNamespace(__annotations__=returns, __wrapped__=target)
        annotation = _stored_type(typing.get_type_hints(holder, include_extras=True)["return"])
    return converter_of(annotation, subject)


def converter_of(annotation: Any, subject: str) -> Converter:
    try:
        return _cached_converter(annotation)
    except TypeError:
        # The annotation cannot be hashed or converted, and the error must name the subject.
        return _converter(annotation, subject)


@functools.lru_cache(256)
def _cached_converter(annotation: Any) -> Converter:
    """A job may have thousands of steps, and pydantic takes long to build an adapter."""
    return _converter(annotation, "")


@contextmanager
def _needing_definitions(subject: str) -> Iterator[None]:
    """Evaluating an annotation or an alias looks its names up, which runs their lazy imports."""
    try:
        yield
    except (NameError, ImportError) as error:
        raise TypeError(f"{subject}: its annotations must be defined at run time, but {error}") from None


def _type_hints(function: Callable[..., object], provided: Collection[str]) -> dict[str, Any]:
    """Skips the provided parameters, whose types may be imported only for the type checker."""
    if not provided:
        return typing.get_type_hints(function, include_extras=True)

    annotations = {name: it for name, it in annotations_of(function).items() if name not in provided}
    return typing.get_type_hints(
        SimpleNamespace(__annotations__=annotations, __wrapped__=function), include_extras=True
    )


def _converter(annotation: Any, subject: str) -> Converter:
    """Plain JSON types never go through pydantic, so that installing it does not change what they accept."""
    with _needing_definitions(subject):
        if convert := plain_converter(annotation):
            return Converter(convert, convert)

    name = inspect.formatannotation(annotation)
    try:
        from ._pydantic import Adapter
    except ImportError as error:
        remedy = "install the extra `mortarmq[pydantic]`"
        raise TypeError(f"{subject} has the type {name}, which is not plain JSON; {remedy}") from error

    try:
        adapter = Adapter(annotation)
    except ValueError as error:
        raise TypeError(f"{subject} has the type {name}, which has no JSON form; pass an id instead") from error
    return Converter(adapter.encode, adapter.decode)


def _stored_type(returns: Any) -> Any:
    """A job that returns `Publish` has the result `None`."""
    members = (NoneType if it in (Publish, NoReturn, typing.Never) else it for it in _members_of(returns))
    return functools.reduce(operator.or_, members)


def _without_sentinels(annotation: Any) -> Any:
    """In `limit: int | UNSET = UNSET`, the sentinel stands for an argument that is left out, and never travels."""
    members = _members_of(annotation)
    others = [it for it in members if not isinstance(it, sentinel)]
    return functools.reduce(operator.or_, others) if 0 < len(others) < len(members) else annotation


def _members_of(annotation: Any) -> list[Any]:
    """The alternatives of a union, or else the annotation alone."""
    meaning = without_alias(annotation)
    if isinstance(meaning, UnionType):
        return [member for it in typing.get_args(meaning) for member in _members_of(it)]
    return [NoneType if meaning is None else meaning]


JSON = _converter(Any, "a value")
