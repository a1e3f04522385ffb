"""A function's name and signature, which checks, encodes and decodes the arguments of its jobs.

It is imported on demand, because `inspect` would add a sixth to the time of `import dibs`.
"""

import inspect
import operator
import os
import sys
import typing
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from functools import partial
from typing import Any

import msgspec
from msgspec import UNSET
from msgspec.structs import astuple

from dibs.checkpoint import Checkpoint
from dibs.errors import BadArguments, BadOption, BadTask
from dibs.functions.annotation_parts import uses_pydantic
from dibs.functions.annotations import (
    BadAnnotation,
    describe_misfit,
    describe_twins,
    find_problem,
    is_plain_json,
    names_secret,
    resolve_all,
    signature_of,
    with_pydantic,
    write_as_annotated,
)
from dibs.functions.decorators import OuterParameters
from dibs.functions.module import MAIN, name_program
from dibs.model import codec
from dibs.model.body import Arguments, Unreadable, as_body, as_written, read_runnable
from dibs.model.codec import ENCODER, SCALARS, HasPlaceholder, contains_nan, one_line
from dibs.model.headers import FLOW, KEYWORDS
from dibs.model.serialization.conversions import advise_on_form, is_job, refuse_value
from dibs.model.serialization.decoders import from_json, make_decoder
from dibs.model.serialization.encrypted import ANNOTATE, MARK, SECRET_MODULE, NotEncrypted, has_secret
from dibs.model.serialization.value_paths import find_unwritable, format_path
from dibs.process.lazy_property import LazyProperty
from dibs.text import migration_hints, notices
lazy from dibs.functions.arrivals import ArrivalCheck
lazy from dibs.functions.plain_values import refuse_plain
lazy from dibs.functions.round_trip import ChangeReporter
lazy from dibs.functions.secret_arguments import check_secrets, decode_encrypting
lazy from dibs.model.message import Message


class Inputs(typing.Protocol):
    """The inputs of a call that waits for other jobs."""

    has_ended: bool

    def encode(self, value: Any) -> bytes:
        """Return the JSON of a value that has placeholders."""
        ...


_Kind = inspect.Parameter
#: Takes the positional and keyword arguments of a call, and returns some of them by name.
Selector = Callable[[Sequence[Any], Mapping[str, Any]], dict[str, Any]]
#: The most shapes of calls that a task remembers. The keywords of `**kwargs` can be data.
_MOST_SHAPES = 64


class _Shape(typing.NamedTuple):
    """How the valid calls with one number of positional arguments and one sequence of keywords are stored."""

    #: The keywords that become positional arguments, and the others in their stored order.
    moved: tuple[str, ...]
    kept: tuple[str, ...]
    #: Whether that is the call as it was written.
    is_unchanged: bool
    #: The types of the stored values; None unless all of them survive JSON unchanged.
    sure_types: tuple[Any, ...] | None

    def arrange(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Sequence[Any], Mapping[str, Any]]:
        return [*args, *[kwargs[name] for name in self.moved]], {name: kwargs[name] for name in self.kept}


class Signature:
    """Checks, encodes and decodes the calls of one task."""

    def __init__(
        self, function: Callable[..., Any], name: str, outer: OuterParameters, *, is_private: bool, is_lenient: bool
    ) -> None:
        self._function = function
        self._name = name
        #: The keys of a private task's dicts are data, which no message may show.
        self._is_private = is_private
        #: `annotations="warn"`, and the decoders of the parameters that have had their warning.
        self._is_lenient = is_lenient
        self._misfits: set[msgspec.json.Decoder[Any]] = set()
        #: The errors of the annotations that `_hints` lacks.
        self._unresolved: dict[str, Exception] = {}
        self._is_result_checked = False
        #: The parameters that are part of a key or a tag, each with its option.
        self._keyed: dict[str, str] = {}
        self._outer = outer
        self._signature = outer.signature
        self.needs_positions = outer.needs_positions
        self._shapes: dict[tuple[Any, ...], _Shape] = {}
        #: The defaults of the parameters that are checkpoints. These parameters are not part of any call.
        self.checkpoints = _find_checkpoints(self._signature, name)
        if self.checkpoints:
            others = [p for p in self._signature.parameters.values() if p.name not in self.checkpoints]
            self._signature = self._signature.replace(parameters=others)
        #: The parameters by which hooks see the arguments. Those of a decorated Django task are not enforced.
        self.shown = self._signature
        parameters = self._signature.parameters.values()
        self._positional = [
            p.name for p in parameters if p.kind in (_Kind.POSITIONAL_ONLY, _Kind.POSITIONAL_OR_KEYWORD)
        ]
        self._rest = next((p.name for p in parameters if p.kind is _Kind.VAR_POSITIONAL), None)
        self._keywords = {p.name for p in parameters if p.kind in (_Kind.KEYWORD_ONLY, _Kind.POSITIONAL_OR_KEYWORD)}
        self._others = next((p.name for p in parameters if p.kind is _Kind.VAR_KEYWORD), None)
        #: The numbers of positional arguments that make a valid call without keywords, so that `bind` is skipped.
        self._fitting = _fitting(list(parameters))

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Return the body of this call, checked as a worker will check it.

        Raises:
            BadArguments: the call does not fit the signature, or a value has no JSON form or not that of its
                annotation. Names the parameter.
            SecretError: a secret cannot be decrypted for that check.
            HasPlaceholder: the call needs `encode_with`.
        """
        shape = self._shape_of(args, kwargs) if kwargs or len(args) not in self._fitting else None
        if shape is not None and not shape.is_unchanged:
            args, kwargs = shape.arrange(args, kwargs)
        call = as_body(args, kwargs)
        try:
            body = ENCODER.encode(call)
            has_nan = body.find(b"null") >= 0 and contains_nan(call)  # `in` takes bytes for a number first
        except HasPlaceholder:
            raise
        except Exception as error:  # noqa: BLE001 -- a value's own conversion runs here, and may raise anything
            values = [*args, *kwargs.values()]
            written = list(map(self._to_writable, self._names_in(args, kwargs), values))
            if any(map(operator.is_not, written, values)):
                return self.encode(written[: len(args)], dict(zip(kwargs, written[len(args) :], strict=True)))
            self._blame(self._bind(args, kwargs))
            raise BadArguments(f"The arguments of {self._name} can't be sent: {one_line(error)}.") from None
        if has_nan:
            self._blame(self._bind(args, kwargs))
        types = (*map(type, args), *map(type, kwargs.values())) if kwargs else (*map(type, args),)
        if types != (self._sure_types if shape is None else shape.sure_types):
            is_flat = SCALARS.issuperset(types)
            if not is_flat and self._input_checks:
                self._check_bytes(args, kwargs)
            if not (is_flat and self._is_untyped):
                values, named = self._read_at_once(body) or self._read_own(body, args, kwargs)
                if not is_flat or self._may_change_scalars:
                    self._compare_all(body, args, kwargs, [*values, *named.values()])
        if not self._is_result_checked:
            self._check_result_annotation()
        return body

    def encode_with(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], inputs: Inputs
    ) -> tuple[bytes, tuple[list[Any], dict[str, Any]]]:
        """Return the body of a call that may have placeholders, and its arguments as the task will receive them.

        An argument with a placeholder is returned as it is; the worker checks it. The others are as in `encode`.
        """
        args, kwargs = self._shape_of(args, kwargs).arrange(args, kwargs)
        names = self._names_in(args, kwargs)
        pairs = [self._encode_one(*each, inputs) for each in zip(names, (*args, *kwargs.values()), strict=True)]
        if not self._is_result_checked:
            self._check_result_annotation()
        data, received, count = [pair[0] for pair in pairs], [pair[1] for pair in pairs], len(args)
        body = ENCODER.encode(as_body(data[:count], dict(zip(kwargs, data[count:], strict=True))))
        return body, (received[:count], dict(zip(kwargs, received[count:], strict=True)))

    def _encode_one(self, name: str, value: Any, inputs: Inputs) -> tuple[msgspec.Raw, Any]:
        """Return the JSON of an argument, and the value that the task will receive if that is known."""
        decoder, is_known = self._decoders[name], True
        try:
            try:
                data = msgspec.Raw(self.encode_value(name, value))
            except HasPlaceholder:
                data, is_known = msgspec.Raw(inputs.encode(value)), False
                self._refuse_plain(name, value)
        except BadArguments as error:
            raise BadArguments(f"{self._subject(name)}: {error}") from None
        if not is_known:
            if inputs.has_ended and is_plain_json(decoder.type):
                raise BadArguments(
                    f"{self._subject(name)} gets the .ended of a call, but its annotation has no "
                    "Ended. Annotate it, as in Ended[int] or list[Ended[Any]], or pass .output for the result itself."
                )
            return data, value
        received = self._decode_one(name, decoder, data, is_new=True)
        if has_secret(bytes(data)):
            self._check_secrets(name, value, received)
        if type(value) not in SCALARS or self._may_change_scalars:
            self._warn_of_change(name, value, received)
        return data, received

    def encode_value(self, name: str, value: Any) -> bytes:
        """Return the JSON of one parameter's value, or of the result for "return". See `codec.encode`."""
        try:
            data = codec.encode(value)
        except BadArguments:
            if (written := self._to_writable(name, value)) is value:
                raise
            data = codec.encode(written)
        else:
            check = self._result_check if name == "return" else self._input_checks.get(name)
            if check and (problem := check.describe_bytes(value, is_enforced=self._enforces(name))):
                raise BadArguments(f"The value can't be written as JSON: {problem}.")
        if name == "return" and SECRET_MODULE in sys.modules:
            self._refuse_plain(name, value)
        return data

    def _check_bytes(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        for name, value in zip(self._names_in(args, kwargs), (*args, *kwargs.values()), strict=True):
            check = self._input_checks.get(name)
            if check and (problem := check.describe_bytes(value, is_enforced=self._enforces(name))):
                raise BadArguments(f"{self._subject(name)} can't be sent: {problem}.")

    def _refuse_plain(self, name: str, value: Any) -> None:
        """Raise `BadArguments` if a value that is not decoded is plain where its annotation has a `Secret`."""
        if name in self._with_secrets:
            refuse_plain(self._hint_of(name), self._to_writable(name, value))

    def _to_writable(self, name: str, value: Any) -> Any:
        """Return a value that has no JSON form of its own as its annotation writes it. Others are unchanged."""
        try:
            codec.encode(value)
        except BadArguments:
            return write_as_annotated(self._declared_hint(name), value) if self._enforces(name) else value
        except HasPlaceholder:
            pass
        return value

    def select(self, option: str, names: str | Sequence[str]) -> Selector:
        """Return a function that picks the arguments of these parameters from a valid call, defaults included.

        Raises:
            BadOption: a name is not a parameter.
        """
        known = [name for name in self._signature.parameters if name not in (self._rest, self._others)]
        places = []
        for name in names if isinstance(names, list | tuple | set | frozenset) else [names]:
            if not isinstance(name, str) or name not in known:
                wanted = "one name" if option == "cost" else "one name or a tuple of names"
                raise BadOption(
                    f"{option}={name!r} is not a parameter of task {self._name}. Give {wanted} "
                    f"from: {', '.join(known) or '(no parameters)'}."
                )
            position = self._positional.index(name) if name in self._positional else sys.maxsize
            places.append((name, position, self._signature.parameters[name].default))
        return lambda args, kwargs: {
            name: args[position] if position < len(args) else kwargs.get(name, default)
            for name, position, default in places
        }

    def _forbid_secrets(self, option: str, names: Iterable[str]) -> None:
        """Raise `BadOption` if one of these parameters has a `Secret`, now if that is known, or else in `resolve`."""
        self._keyed |= dict.fromkeys(names, option)
        if SECRET_MODULE in sys.modules:  # other programs' annotations are not evaluated before their first use
            hints = resolve_all(self._function)[0]
            self._refuse_keyed({name for name in self._keyed if names_secret(hints.get(name))})

    def _refuse_keyed(self, with_secrets: Container[str]) -> None:
        for name, option in self._keyed.items():
            if name in with_secrets:
                raise BadOption(
                    f"Task {self._name}: {option}= cannot use parameter {name!r}, which has a Secret, because equal "
                    f"values have different tokens. Name other parameters in {option}=, such as an id."
                )

    def select_all(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> dict[str, Any]:
        """Return the arguments of all parameters in a valid call, defaults included."""
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        return bound.arguments

    def shown_for(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> inspect.Signature:
        """Return the parameters that name the arguments of this call."""
        del args, kwargs
        return self.shown

    @property
    def fits_no_arguments(self) -> bool:
        """Whether every parameter is optional."""
        return 0 in self._fitting

    def expect_one(self, kind: type) -> None:
        """Decode the first argument as `kind`, whatever the annotations say.

        Raises:
            BadTask: the function cannot be called with one argument.
        """
        if 1 not in self._fitting:
            raise BadTask(f"{self._name}{self._signature} must take one argument, the {kind.__name__}.")
        vars(self)["_hints"] = (self._hints if self.checkpoints else {}) | {self._names(1)[0]: kind}

    def _read_own(
        self, body: bytes, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments that a worker will decode from a body that was just encoded."""
        try:
            return self._decode_values(body, is_new=True)
        except BadArguments:
            self._blame_json_form(args, kwargs)
            raise
        except Unreadable as error:
            raise BadArguments(f"The arguments of {self._name} can't be sent: {error.reason}.") from None

    def _blame_json_form(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
        """Explain a refused value that has another form in JSON, because the decoder sees only that form."""
        for name, value in zip(self._names_in(args, kwargs), (*args, *kwargs.values()), strict=True):
            data = ENCODER.encode(value)
            try:
                self._decode_one(name, self._decoders[name], msgspec.Raw(data), is_new=True)
            except BadArguments as error:
                is_validated = hasattr(self._decoders[name].type, "model_validate_json")  # pydantic has said why
                if data.startswith(b'"') and not (isinstance(value, str) or is_validated):
                    text = f"The value has type {type(value).__name__}, which is sent as text."
                    raise BadArguments(f"{error} {text} Convert it to the annotated type.") from error.__cause__
                if advice := advise_on_form(type(value)):
                    raise BadArguments(f"{error} {advice}") from error.__cause__
                return

    def _compare_all(self, body: bytes, args: Sequence[Any], kwargs: Mapping[str, Any], received: list[Any]) -> None:
        names, has_secrets = self._names_in(args, kwargs), body.find(MARK) >= 0 and has_secret(body)
        for name, sent, arriving in zip(names, (*args, *kwargs.values()), received, strict=False):
            if has_secrets:
                self._check_secrets(name, sent, arriving)
            self._warn_of_change(name, sent, arriving)

    def _check_secrets(self, name: str, sent: Any, arriving: Any) -> None:
        check_secrets(self._subject(name), sent, arriving)

    def _warn_of_change(self, name: str, sent: Any, arriving: Any, *, may_warn: bool = True) -> None:
        if text := self._changes.describe_new(name, sent, arriving):
            (notices.warn if may_warn else notices.log)(f"{self._subject(name)}: {text}")

    def _check_result_annotation(self) -> None:
        """Warn before the first job if its result could not be read afterwards."""
        if not self._is_lenient and (problem := find_problem(hint := self._hint_of("return"))) is not None:
            notices.warn(
                f"The result of task {self._name} is annotated {hint!r}, which cannot be restored from JSON: "
                f"{problem}. job.result() may raise ResultNotKept. Annotate the result with one supported type, or "
                "with Any for plain JSON."
            )
        self._is_result_checked = True

    @LazyProperty
    def _is_untyped(self) -> bool:
        return all(decoder.type is Any for decoder in self._decoders.values())

    @LazyProperty
    def _may_change_scalars(self) -> bool:
        """Whether a str may be read as base64, or a scalar as another member of a union that pydantic restores."""
        hints = [decoder.type for decoder in self._decoders.values()]
        for hint in hints:
            hints += typing.get_args(hint)
        return bytes in hints or bytearray in hints or any(each.has_choice for each in self._input_checks.values())

    @LazyProperty
    def _changes(self) -> ChangeReporter:
        hints = {name: decoder.type for name, decoder in self._decoders.items()}
        declared = {name: self._declared_hint(name) for name in self._input_checks}
        return ChangeReporter(hints, declared, hides_keys=self._is_private)

    @LazyProperty
    def _result_check(self) -> ArrivalCheck | None:
        """None unless pydantic restores a part of the result."""
        with suppress(BadTask):  # the caller gets that error
            if uses_pydantic(hint := self._declared_hint("return")) and self._result_decoder.type is not Any:
                return ArrivalCheck(f"The result of task {self._name}", "result", hint, self._result_decoder)
        return None

    @LazyProperty
    def _input_checks(self) -> dict[str, ArrivalCheck]:
        """The parameters of which pydantic restores a part."""
        checks = {}
        for name, decoder in self._decoders.items():
            if decoder.type is not Any and uses_pydantic(hint := self._declared_hint(name)):
                checks[name] = ArrivalCheck(self._subject(name), name, hint, decoder)
        return checks

    def _check_inputs(self, body: bytes) -> None:
        """Warn if an argument of a flow's job may have been another member of its union."""
        checks = self._input_checks
        if any(check.has_choice for check in checks.values()):
            with suppress(BadArguments, Unreadable):  # `decode` reports these
                raw = read_runnable(body)
                names = self._names_in(raw.args, raw.kwargs)
                for name, data in zip(names, (*raw.args, *raw.kwargs.values()), strict=True):
                    if name in checks:
                        checks[name].check_input(bytes(data))

    def decode(self, body: bytes) -> tuple[list[Any], dict[str, Any]]:
        """Return the positional and keyword arguments in a body, as their annotations say.

        Raises:
            Unreadable: the body is not a job's.
            BadArguments: the arguments don't fit the signature. Names the parameter.
            BadTask: an annotation can't be resolved or has no JSON form.
        """
        args, kwargs = self._read_at_once(body) or self._decode_values(body)
        if kwargs or len(args) not in self._fitting:
            self._shape_of(args, kwargs)
        return args, kwargs

    def decode_job(self, message: Message) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments with which a job calls the function. See `decode` for the errors.

        A decorator gets keywords by position even if the producer's function had none. One that may read
        `kwargs` gets them as they are stored, because another program may have put them there for it.
        """
        if FLOW in message.headers and self._input_checks:
            self._check_inputs(message.body)
        if KEYWORDS not in message.headers and (not self.needs_positions or self._outer.may_read_kwargs):
            return self.decode(message.body)
        args, kwargs = self.decode(as_written(message.body, message.headers))
        if not kwargs:
            return args, kwargs
        return args + [kwargs.pop(name) for name in self.moved_keywords(args, kwargs)], kwargs

    def lacks_parameter(self, message: Message) -> bool:
        """Tell whether a readable job has an argument for which the function has no parameter."""
        raw = read_runnable(as_written(message.body, message.headers))
        try:
            self._names_in(raw.args, raw.kwargs)
        except BadArguments:
            return True
        return False

    def moved_keywords(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Sequence[str]:
        """Return the keywords of a valid call that its body and the function get by position."""
        return self._shape_of(args, kwargs).moved

    def _shape_of(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> _Shape:
        """Check a call against the parameters, once for each shape, or raise `BadArguments`."""
        key = (len(args), *kwargs)
        if (shape := self._shapes.get(key)) is not None:
            return shape
        bound = self._bind(args, kwargs)
        moved, kept = tuple(self._positional[len(args) : len(bound.args)]), tuple(bound.kwargs)
        if not self.needs_positions:  # a bare function cannot see the order, but lists and searches show it
            moved, kept = (), moved + kept if self._outer.is_bare else tuple(kwargs)
        names = [*self._names(len(args)), *map(self._keyword, moved + kept)]
        types = tuple(self._decoders[name].type for name in names)
        shape = _Shape(moved, kept, kept == tuple(kwargs), types if _are_sure(types) else None)
        if len(self._shapes) < _MOST_SHAPES:
            self._shapes[key] = shape
        return shape

    def _bind(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> inspect.BoundArguments:
        for name in self.checkpoints:
            if name in kwargs:
                raise BadArguments(
                    f"Parameter {name!r} of task {self._name} is a checkpoint, so a job takes no argument for it. "
                    "To choose where a job starts, add another parameter."
                )
        try:
            return self._signature.bind(*args, **kwargs)
        except TypeError as error:
            advice = (
                "" if self._others else migration_hints.advise(key for key in kwargs if key not in self._keywords)
            )
            raise BadArguments(
                f"{self._name}{self._signature} does not accept these arguments: {error}."
                + (advice or self._outer.advice)
            ) from None

    def _read_at_once(self, body: bytes) -> tuple[list[Any], dict[str, Any]] | None:
        """Decode a usual call in few steps; return None if `_decode_values` is needed."""
        if (decoder := self._decoder_at_once) is None:
            return None
        try:
            body.decode()
            found = decoder.decode(body)
            kwargs = found.kwargs
            for key in kwargs:
                kwargs[key] = self._decoders[key if key in self._keywords else self._keyword(key)].decode(kwargs[key])
        except Exception:  # noqa: BLE001 -- see `_decode_one`, which says what is wrong with which parameter
            return None
        args = [*astuple(found.args)]
        while args and args[-1] is UNSET:
            args.pop()
        return args, kwargs

    def new_checkpoints(self) -> dict[str, Any]:
        """Return the checkpoints for a call without a job."""
        return {name: Checkpoint(deepcopy(default.value)) for name, default in self.checkpoints.items()}

    def encode_checkpoint(self, name: str, value: Any, *, may_warn: bool) -> bytes:
        """Return the JSON of a saved value if a later run can restore it, or raise `BadArguments`.

        `may_warn` also compares the restored value with the saved one, which is too slow for every save. Values
        that pydantic restores are always compared, because their class can depend on their content.
        """
        try:
            data = self.encode_value(name, value)
        except (BadArguments, HasPlaceholder) as error:
            cause = error if isinstance(error, BadArguments) else "The output of a prepared call cannot be saved."
            raise BadArguments(f"{self._subject(name)}: {cause}") from None
        restored = self._decode_one(name, self._decoders[name], msgspec.Raw(data), is_new=True)
        if type(value) not in SCALARS and has_secret(data):
            self._check_secrets(name, value, restored)
        if name in self._input_checks or (may_warn and (type(value) not in SCALARS or self._may_change_scalars)):
            self._warn_of_change(name, value, restored, may_warn=may_warn)
        return data

    def decode_checkpoint(self, name: str, data: bytes) -> Any:
        """Return a saved value as its annotation says, or raise `BadArguments`."""
        return self._decode_one(name, self._decoders[name], msgspec.Raw(data))

    def decode_result(self, result: bytes) -> Any:
        """Return what the function returned, from its JSON, as its annotation says; without one as it comes.

        Raises:
            BadArguments: it does not fit the annotation.
            BadTask: the annotation can't be resolved or has no JSON form.
        """
        decoder = self._result_decoder
        try:
            return self._decode("return", decoder, result, is_new=False)
        except Exception as error:  # a type's own validation runs here, and may raise anything
            if not self._enforces("return"):
                return codec.decode(result)
            raise BadArguments(f"The result of task {self._name}: {one_line(error)}.") from error

    def _decode_values(self, body: bytes, *, is_new: bool = False) -> tuple[list[Any], dict[str, Any]]:
        """Decode each value by its parameter's annotation, without checking that they form a valid call."""
        raw = read_runnable(body)
        return self._decode_each(raw.args, raw.kwargs, is_new=is_new)

    def decode_each(
        self, args: Sequence[msgspec.Raw | None], kwargs: Mapping[str, msgspec.Raw | None]
    ) -> tuple[list[Any], dict[str, Any]]:
        """Decode the JSON of each argument. None, for one that is not known yet, becomes `...`."""
        return self._decode_each(args, kwargs, is_new=False)

    def _decode_each(
        self, args: Sequence[msgspec.Raw | None], kwargs: Mapping[str, msgspec.Raw | None], *, is_new: bool
    ) -> tuple[list[Any], dict[str, Any]]:
        decoders, names, decode = self._decoders, self._names(len(args)), partial(self._decode_one, is_new=is_new)
        return (
            [decode(name, decoders[name], value) for name, value in zip(names, args, strict=True)],
            {key: decode(key, decoders[self._keyword(key)], value) for key, value in kwargs.items()},
        )

    def resolve(self) -> None:
        """Resolve the annotations now rather than at the first call.

        Raises:
            BadTask: an annotation can't be resolved or has no JSON form.
            BadOption: a key or a tag uses a parameter that has a `Secret`.
        """
        _ = self._decoder_at_once
        self._refuse_keyed(self._with_secrets)

    def find_bad_annotations(self) -> Sequence[BadAnnotation]:
        """Return the parameters whose annotation cannot be resolved or has no JSON form."""
        return self._bad_annotations

    @LazyProperty
    def _bad_annotations(self) -> Sequence[BadAnnotation]:
        return tuple(self._check_annotations())

    def _check_annotations(self) -> Iterator[BadAnnotation]:
        try:
            hints = {name: self._hint_of(name) for name in (*self._signature.parameters, *self.checkpoints)}
        except BadTask as error:
            yield BadAnnotation(str(error), "The task can be neither enqueued nor run.", "Correct the annotation.")
            return
        for name, hint in hints.items():
            if name in self._unresolved:
                problem = f"cannot be resolved: {one_line(self._unresolved[name])}"
            elif (cause := find_problem(hint)) is not None:
                problem = f"cannot be restored from JSON: {cause}"
            else:
                continue
            why, fix = "A value of that type is refused.", "Annotate the type that is really passed."
            if self._is_lenient and name not in self.checkpoints:
                why = "Its argument arrives as plain JSON."
                if with_pydantic(hint) is not hint:
                    fix = 'Give the task the option annotations="enforce", with which pydantic restores this type.'
            elif name not in self.checkpoints:
                fix += ' Until then, the task option annotations="warn" passes the argument as plain JSON.'
            if name not in self.checkpoints and self._signature.parameters[name].default is not _Kind.empty:
                fix += " If only direct calls pass it, its jobs work; annotate it as Any to end this warning."
            fix += self._outer.advice
            yield BadAnnotation(f"The annotation of parameter {name!r} of task {self._name} {problem}.", why, fix)

    @LazyProperty
    def _decoders(self) -> dict[str, msgspec.json.Decoder[Any]]:
        """A decoder per parameter; made at the first call, when names used in annotations exist."""
        names = (*self._signature.parameters, *self.checkpoints)
        return {name: self._decoder(name, self._hint_of(name)) for name in names}

    def _hint_of(self, name: str) -> Any:
        """Return the type by which a value is decoded. With `annotations="warn"`, pydantic restores only models."""
        return with_pydantic(self._declared_hint(name)) if self._enforces(name) else self._declared_hint(name)

    def _declared_hint(self, name: str) -> Any:
        """Return the type of a parameter's argument, that of its saved value, or that of the result."""
        hint = self._hints.get(name, Any)
        if (typing.get_origin(hint) or hint) is not Checkpoint or name == "return":
            if name in self.checkpoints and hint is not Any:
                raise BadTask(f"{self._subject(name)} must be annotated as in Checkpoint[int].")
            return hint
        if name not in self.checkpoints:
            raise BadTask(f"{self._subject(name)} needs a default, as in `= Checkpoint(0)`.")
        return next(iter(typing.get_args(hint)), Any)

    @LazyProperty
    def _result_decoder(self) -> msgspec.json.Decoder[Any]:
        """The decoder of the result, which a worker needs only for `_result_check`."""
        return self._decoder("return", self._hint_of("return"))

    @LazyProperty
    def _hints(self) -> dict[str, Any]:
        hints, self._unresolved = resolve_all(self._function)
        for name in self._outer.supplied - self.checkpoints.keys():  # a session needs no JSON form
            self._unresolved.pop(name, None)
            if name in hints and find_problem(hints[name]) is not None:
                del hints[name]
        for name, error in self._unresolved.items():
            if not self._is_lenient or name in self.checkpoints:
                raise BadTask(
                    f"The annotations of {self._owner} can't be resolved: {error} (in {name!r}). Import what "
                    "they name at run time, not under TYPE_CHECKING."
                ) from error
        return hints

    @property
    def _with_secrets(self) -> Sequence[str]:
        """The parameters whose annotation has a `Secret`, and "return" if that of the result has one."""
        return self._found_secrets if SECRET_MODULE in sys.modules else ()

    @LazyProperty
    def _found_secrets(self) -> Sequence[str]:
        return [name for name, hint in self._hints.items() if names_secret(hint)]

    @property
    def _needs_key(self) -> bool:
        with suppress(BadTask):  # the task's own calls report it
            return bool(self._hints and self._with_secrets)
        return False

    def _enforces(self, name: str) -> bool:
        return not self._is_lenient or name in self.checkpoints or name in self._with_secrets

    @LazyProperty
    def _sure_types(self) -> tuple[Any, ...] | None:
        """The types of the positional parameters; None unless all of them survive JSON unchanged."""
        types = tuple(self._decoders[name].type for name in self._positional)
        return types if _are_sure(types) else None

    @LazyProperty
    def _decoder_at_once(self) -> msgspec.json.Decoder[Any] | None:
        """A decoder of whole bodies, four times as fast as one per value; None if the types cannot be combined."""
        decoders = self._decoders
        fields = [(f"p{place}", decoders[name].type, msgspec.UNSET) for place, name in enumerate(self._positional)]
        try:
            args = msgspec.defstruct("Args", fields, array_like=True, forbid_unknown_fields=True, gc=False)
            body = msgspec.defstruct("Body", [("args", args)], bases=(Arguments,))
            return msgspec.json.Decoder(body, dec_hook=from_json)
        except Exception:  # noqa: BLE001 -- see `_decoder`; each was accepted by itself
            return None

    def _decoder(self, name: str, hint: Any) -> msgspec.json.Decoder[Any]:
        try:
            return make_decoder(hint)
        except Exception as error:  # msgspec looks into the type, and so may run code of the type's own
            if not self._enforces(name):
                return make_decoder(Any)
            what = f"The result of {self._owner}" if name == "return" else self._subject(name)
            raise BadTask(
                f"{what} is annotated {hint!r}, which has no JSON form: {describe_twins(hint) or error}"
            ) from error

    @property
    def _owner(self) -> str:
        return f"task {self._name}"

    def _subject(self, name: str) -> str:
        """Name a parameter at the start of a message."""
        return f"Parameter {name!r} of {self._owner}"

    def _names(self, count: int) -> Sequence[str]:
        extra = count - len(self._positional)
        if extra <= 0:
            return self._positional[:count]
        if self._rest is None:
            raise BadArguments(
                f"{self._name}{self._signature} takes {len(self._positional)} positional arguments, not {count}."
                + self._outer.advice
            )
        return self._positional + [self._rest] * extra

    def _names_in(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> list[str]:
        """Return the parameter of each argument of a call."""
        return [*self._names(len(args)), *map(self._keyword, kwargs)]

    def _keyword(self, key: str) -> str:
        if key in self._keywords:
            return key
        if self._others is None:
            raise BadArguments(
                f"{self._name}{self._signature} has no parameter {key!r}.{self._outer.advice} If a deployment has "
                "renamed or removed it, let the task accept it again, and replay the job."
            )
        return self._others

    def _decode_one(
        self, name: str, decoder: msgspec.json.Decoder[Any], value: msgspec.Raw | None, *, is_new: bool = False
    ) -> Any:
        """`is_new`: the value is not stored yet. Only then is a warning issued, as `-W error` must not fail a job."""
        if value is None:
            return ...
        try:
            return self._decode(name, decoder, value, is_new=is_new)
        except Exception as error:  # a type's own validation runs here, and may raise anything
            if self._enforces(name if name in self._decoders else self._others or name):
                has_misplaced = "got `object`" in str(error) and has_secret(bytes(value))
                advice = f" {ANNOTATE}" if has_misplaced else self._outer.advice
                raise BadArguments(f"{self._subject(name)}: {one_line(error)}.{advice}") from error
            cause = error
        untyped = codec.decode(bytes(value))
        if decoder not in self._misfits:
            misfit = describe_misfit(decoder.type, untyped, cause, is_private=self._is_private)
            (notices.warn if is_new else notices.log)(
                f"{self._subject(name)} is annotated {inspect.formatannotation(decoder.type)}, but "
                f"{misfit}. It is passed as plain JSON. Correct the annotation or the value."
            )
            self._misfits.add(decoder)  # only now, so that `-W error` refuses every such call
        return untyped

    def _decode(self, name: str, decoder: msgspec.json.Decoder[Any], data: Any, *, is_new: bool) -> Any:
        """Decode one value. A stored one may be older than the `Secret` in its annotation."""
        try:
            return decoder.decode(data)
        except msgspec.ValidationError as error:
            if is_new or not isinstance(error.__cause__, NotEncrypted):
                raise
        value = decode_encrypting(decoder.type, data)
        if decoder not in self._misfits:
            self._misfits.add(decoder)
            what = f"The result of {self._owner}" if name == "return" else self._subject(name)
            notices.log(
                f"{what} is annotated with Secret, but a job has a plain value for it. It is "
                "passed as a Secret, but stays unencrypted in the broker. If it is the token of a key that this "
                'process lacks, add the key, and send it as {"dibs-secret": "ID:TOKEN"}.'
            )
        return value

    def _blame(self, bound: inspect.BoundArguments) -> None:
        """Raise for the first parameter whose value has no JSON form."""
        arguments = dict(bound.arguments)
        others: dict[str, Any] = {} if self._others is None else arguments.pop(self._others, {})
        for name, value in (arguments | others).items():
            try:
                ENCODER.encode(value)
                problem = "NaN and infinity have no JSON form" if contains_nan(value) else None
            except Exception as error:  # noqa: BLE001 -- see encode
                problem = one_line(error)
            if problem is not None:
                path, part = next(find_unwritable(value), ((), None))
                problem = str(refuse_value(part)) if is_job(part) else problem
                where = f" It is at {format_path(name, path, hides_keys=self._is_private)}." if path else ""
                text = f"{self._subject(name)} can't be sent: {problem}.{where}"
                raise BadArguments(text) from None


def _find_checkpoints(signature: inspect.Signature, task: str) -> dict[str, Checkpoint[Any]]:
    found = {p.name: p.default for p in signature.parameters.values() if isinstance(p.default, Checkpoint)}
    for name, default in found.items():
        if signature.parameters[name].kind is not _Kind.KEYWORD_ONLY:
            raise BadTask(f"The checkpoint {name!r} of task {task} must be keyword-only. Put `*,` before it.")
        default._is_default = True  # noqa: SLF001 -- not part of the public interface
    return found


def _fitting(parameters: Sequence[inspect.Parameter]) -> range:
    positional = [p for p in parameters if p.kind in (_Kind.POSITIONAL_ONLY, _Kind.POSITIONAL_OR_KEYWORD)]
    if any(p.kind is _Kind.KEYWORD_ONLY and p.default is _Kind.empty for p in parameters):
        return range(0)
    most = sys.maxsize if any(p.kind is _Kind.VAR_POSITIONAL for p in parameters) else len(positional) + 1
    return range(sum(p.default is _Kind.empty for p in positional), most)


def _are_sure(types: Sequence[Any]) -> bool:
    """Tell whether the values of these types survive JSON unchanged. An annotation need not be hashable."""
    return all(each in (str, int, float, bool) for each in types)


def is_async(function: Callable[..., Any]) -> bool:
    """Tell whether a call must be awaited."""
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


def check_function(function: Callable[..., Any]) -> None:
    """Raise `BadTask` for a method, a generator, a class, or an object that is not callable."""
    name = getattr(function, "__qualname__", repr(function))
    if not callable(function) or inspect.isclass(function):
        raise BadTask(f"{name} is not a function. Decorate a function that does the work.")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise BadTask(f"{name} is a generator: calling it does not run its body. Return a value instead of yielding.")
    if inspect.isfunction(function) and _is_in_class(name) and _first_parameter(function) in {"self", "cls"}:
        raise BadTask(f"{name} is a method; a worker has no object to call it on. Make it a function.")


def _is_in_class(qualified_name: str) -> bool:
    outer = qualified_name.rpartition(".")[0]
    return bool(outer) and not outer.endswith("<locals>")


def _first_parameter(function: Callable[..., Any]) -> str | None:
    return next(iter(signature_of(function).parameters), None)


def task_name(function: Callable[..., Any]) -> str:
    """Return `module.function`, by which every process that imports the module knows it."""
    name = getattr(function, "__qualname__", None)
    if name is None:
        raise BadTask(f"{function!r} has no name of its own. Give name=.")
    if "<locals>" in name or "<lambda>" in name:
        raise BadTask(
            f"{name} is defined inside a function, where a worker can't import it by name. Give name=. "
            "If it is a decorator's wrapper, put @functools.wraps on it instead, which also keeps the annotations."
        )
    if "." in name:
        raise BadTask(f"{name} is a method; a worker has no object to call it on. Make it a function.")
    module = function.__module__
    return f"{_main_module(function) if module in MAIN else module}.{name}"


def is_interactive(function: Callable[..., Any]) -> bool:
    """Tell whether it was defined in a REPL, a notebook or `python -c`: in the main module, but not in its file."""
    inner = inspect.unwrap(function)
    if not inspect.isfunction(inner) or inner.__globals__.get("__name__") not in MAIN:
        return False
    source, program = (
        os.path.basename(file).partition(".")[0]  # noqa: PTH119 -- pathlib is slow to import
        for file in (inner.__code__.co_filename, inner.__globals__.get("__file__") or "")
    )
    return source != program or source.startswith("<")


def _main_module(function: Callable[..., Any]) -> str:
    """Return the name by which other processes import the program that defines `function`."""
    # Not sys.modules["__main__"]: in a spawned child that is still another one while the program is imported.
    return name_program(getattr(inspect.unwrap(function), "__globals__", {}))
