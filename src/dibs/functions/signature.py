"""A function's name and signature, which checks, encodes and decodes the arguments of its jobs.

It is imported on demand, because `inspect` would add a sixth to the time of `import dibs`.
"""

import inspect
import os
import sys
import typing
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from operator import contains
from typing import Any

import msgspec
from msgspec import UNSET, Raw
from msgspec.structs import astuple

from dibs.checkpoint import Checkpoint
from dibs.errors import BadArguments, BadOption, BadTask
from dibs.functions.annotations import BadAnnotation, is_plain_json, names_secret, resolve_all, signature_of
from dibs.functions.decorators import OuterParameters
from dibs.functions.module import name_program
from dibs.functions.places import CodeLacks, Place
from dibs.model.body import Arguments, as_body, as_written, read_runnable
from dibs.model.codec import ENCODER, HasPlaceholder, one_line
from dibs.model.headers import KEYWORDS
from dibs.model.names import MAIN
from dibs.model.serialization.decoders import from_json
from dibs.model.serialization.encrypted import SECRET_MODULE
from dibs.model.stored_values import CHECKED
from dibs.process.lazy_property import LazyProperty
from dibs.text import migration_hints, notices
from dibs.values.carrier import Stored
lazy from dibs.model.message import Message


class Inputs(typing.Protocol):
    """The inputs of a call that waits for other jobs."""

    has_ended: bool

    def encode(self, value: Any) -> bytes:
        """Return the JSON of a value that has placeholders. Set `has_ended` if one is an `.ended`."""
        ...


_Kind = inspect.Parameter
#: Takes the positional and keyword arguments of a call, and returns some of them by name.
Selector = Callable[[Sequence[Any], Mapping[str, Any]], dict[str, Any]]
#: The most shapes of calls that a task remembers. The keywords of `**kwargs` can be data.
_MOST_SHAPES = 64
_IMPORT = "Import the name at run time, not under TYPE_CHECKING. A `lazy import` avoids a cycle."


class _Shape(typing.NamedTuple):
    """How the valid calls with one number of positional arguments and one sequence of keywords are stored."""

    #: The keywords that become positional arguments, and the others in their stored order.
    moved: tuple[str, ...]
    kept: tuple[str, ...]
    #: Whether that is the call as it was written.
    is_unchanged: bool
    #: The JSON of the body's `names`; `UNSET` for a call without arguments.
    names: Raw | msgspec.UnsetType
    #: The place of each stored value, and the types that need no check there.
    places: tuple[Place, ...]
    sure: tuple[frozenset[type], ...]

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
        #: `annotations="warn"`.
        self._is_lenient = is_lenient
        #: Returns the result annotations of the app's tasks. A result keeps its class in any job that it reaches.
        self.other_results: Callable[[], Iterable[Any]] = tuple
        #: The errors of the annotations that `_hints` lacks.
        self._unresolved: dict[str, Exception] = {}
        self._is_result_checked = False
        #: The parameters that are part of a key or a tag, each with its option.
        self._keyed: dict[str, str] = {}
        self._outer = outer
        self._signature = outer.signature
        self.needs_positions = outer.needs_positions
        self._shapes: dict[object, _Shape] = {}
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
        #: The lists of positional parameters with which this code may have stored a call.
        self._orders = [self._positional]
        self._rest = next((p.name for p in parameters if p.kind is _Kind.VAR_POSITIONAL), None)
        self._keywords = {p.name for p in parameters if p.kind in (_Kind.KEYWORD_ONLY, _Kind.POSITIONAL_OR_KEYWORD)}
        self._others = next((p.name for p in parameters if p.kind is _Kind.VAR_KEYWORD), None)
        #: The numbers of positional arguments that make a valid call without keywords, so that `bind` is skipped.
        self._fitting = _fitting(list(parameters))

    def encode(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> bytes:
        """Return the body of this call, from which a worker gets the same values.

        Raises:
            BadArguments: the call does not fit the signature, or a value cannot arrive as it is. Names the parameter.
            SecretError: a secret cannot be decrypted for its check.
            HasPlaceholder: the call needs `encode_with`.
        """
        shape = self._shapes.get((len(args), *kwargs) if kwargs else len(args)) or self._shape_of(args, kwargs)
        if not shape.is_unchanged:
            args, kwargs = shape.arrange(args, kwargs)
        if not self._is_result_checked:
            self._check_result_annotation()
        values = (*args, *kwargs.values()) if kwargs else args
        if all(map(contains, shape.sure, map(type, values))):
            try:
                body = ENCODER.encode(as_body(args, kwargs, shape.names))
                if body.find(b"null") < 0 or float not in map(type, values):  # NaN is written as null
                    return body
            except ValueError:  # half an emoji, or an integer with too many digits
                pass
        return _join(shape, len(args), list(map(Place.write, shape.places, values)))

    def encode_with(
        self, args: Sequence[Any], kwargs: Mapping[str, Any], inputs: Inputs
    ) -> tuple[bytes, tuple[list[Any], dict[str, Any]]]:
        """Return the body of a call that may have placeholders, and its arguments as the task will receive them.

        An argument with a placeholder is returned as it is; the worker checks it. The others are as in `encode`.
        """
        shape = self._shape_of(args, kwargs)
        args, kwargs = shape.arrange(args, kwargs)
        if not self._is_result_checked:
            self._check_result_annotation()
        stored, received, count = list[Stored](), [*args, *kwargs.values()], len(args)
        for position, (place, value) in enumerate(zip(shape.places, received, strict=True)):
            try:
                stored.append(place.write(value))
                received[position] = place.read(*stored[-1])
            except HasPlaceholder:
                inputs.has_ended = False
                stored.append(place.write(value, inputs.encode))
                _check_ended(place, inputs)
        return _join(shape, count, stored), (received[:count], dict(zip(kwargs, received[count:], strict=True)))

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

    def _check_result_annotation(self) -> None:
        """Warn before the first job if its result could not be read afterwards."""
        if not self._is_lenient and (problem := self.result.find_problem()) is not None:
            notices.warn(
                f"The result of task {self._name} is annotated {self.result.hint!r}, which cannot be restored from "
                f"JSON: {problem}. A job that returns such a value becomes a dead letter. Return its id or its data."
            )
        self._is_result_checked = True

    def decode(self, body: bytes) -> tuple[list[Any], dict[str, Any]]:
        """Return the positional and keyword arguments in a body, as their annotations say.

        Raises:
            Unreadable: the body is not a job's.
            BadArguments: the arguments don't fit the signature. Names the parameter. See also `CodeLacks`.
            BadTask: an annotation can't be resolved.
        """
        args, kwargs = self._read_at_once(body) or Signature.decode_each(self, read_runnable(body))
        if kwargs or len(args) not in self._fitting:
            self._shape_of(args, kwargs)
        return args, kwargs

    def decode_job(self, message: Message) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments with which a job calls the function. See `decode` for the errors.

        A decorator gets keywords by position even if the producer's function had none. One that may read
        `kwargs` gets them as they are stored, because another program may have put them there for it.
        """
        if KEYWORDS not in message.headers and (not self.needs_positions or self._outer.may_read_kwargs):
            return self.decode(message.body)
        args, kwargs = self.decode(as_written(message.body, message.headers))
        if not kwargs:
            return args, kwargs
        return args + [kwargs.pop(name) for name in self.moved_keywords(args, kwargs)], kwargs

    def moved_keywords(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Sequence[str]:
        """Return the keywords of a valid call that its body and the function get by position."""
        return self._shape_of(args, kwargs).moved

    def _shape_of(self, args: Sequence[Any], kwargs: Mapping[str, Any]) -> _Shape:
        """Check a call against the parameters, once for each shape, or raise `BadArguments`."""
        key = (len(args), *kwargs) if kwargs else len(args)
        if (shape := self._shapes.get(key)) is not None:
            return shape
        bound = self._bind(args, kwargs)
        moved, kept = tuple(self._positional[len(args) : len(bound.args)]), tuple(bound.kwargs)
        if not self.needs_positions:  # a bare function cannot see the order, but lists and searches show it
            moved, kept = (), moved + kept if self._outer.is_bare else tuple(kwargs)
        count = len(args) + len(moved)
        places = (*map(self._places.__getitem__, self._names(count)), *map(self._place_of_keyword, kept))
        names = Raw(ENCODER.encode(self._positional[:count])) if places else UNSET
        shape = _Shape(moved, kept, kept == tuple(kwargs), names, places, tuple(each.carrier.sure for each in places))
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
        """Decode a usual call in few steps; return None if `decode_each` is needed."""
        if (decoder := self._decoder_at_once) is None:
            return None
        try:
            body.decode()
            found = decoder.decode(body)
            kwargs, names = found.kwargs, found.names
            for key in kwargs:
                carrier = self._places[key if key in self._keywords else self._keyword(key)].carrier
                kwargs[key] = carrier.read(kwargs[key], b"" if carrier.is_simple or names is UNSET else CHECKED)
        except Exception:  # noqa: BLE001 -- `decode_each` says what is wrong with which parameter
            return None
        args = [*astuple(found.args)]
        while args and args[-1] is UNSET:
            args.pop()
        is_in_order = not names or names == self._positional or names == self._positional[: len(args)]
        return (args, kwargs) if is_in_order and not found.fixes else None

    def new_checkpoints(self) -> dict[str, Any]:
        """Return the checkpoints for a call without a job."""
        return {name: Checkpoint(deepcopy(default.value)) for name, default in self.checkpoints.items()}

    def place_of(self, name: str) -> Place:
        """Return the place of a parameter or a checkpoint."""
        return self._places[name]

    def is_ambiguous(self, name: str, kind: type) -> bool:
        """Tell whether a parameter could get an object of another class with the same JSON."""
        return name in self._places and self._places[name].carrier.is_ambiguous(kind)

    def decode_each(self, call: Arguments) -> tuple[list[Any], dict[str, Any]]:
        """Decode each value, without checking that they form a valid call. One without JSON becomes `...`."""
        fixes, count = call.each_fix(), len(call.args)
        args, kwargs = list(zip(call.args, fixes, strict=False)), {}
        if call.kwargs:
            kwargs = dict(zip(call.kwargs, zip(call.kwargs.values(), fixes[count:], strict=True), strict=True))
        args, kwargs = self.by_name(args, kwargs, call.names or [])
        places, names = self._places, self._names(len(args))
        return (
            [places[name].read(*each) if each[0] else ... for name, each in zip(names, args, strict=True)],
            {key: self._place_of_keyword(key).read(*each) if each[0] else ... for key, each in kwargs.items()},
        )

    def by_name[T](self, args: list[T], kwargs: dict[str, T], names: list[str]) -> tuple[list[T], dict[str, T]]:
        """Give each stored value to the parameter for which it was passed, although a deployment has moved that."""
        own, rest = self._positional, args[len(names) :]
        is_unmoved = not names or names == own or (self._rest and not own)
        if is_unmoved or any(names == (each if rest else each[: len(names)]) for each in self._orders):
            return args, kwargs
        named, moved = dict(zip(names, args, strict=False)), list[T]()
        for name in own:
            if name not in named and not (rest and name in kwargs):
                break
            moved.append(named.pop(name) if name in named else kwargs[name])
        if rest and len(moved) < len(own):
            raise CodeLacks(f"{self._name}{self._signature} has new parameters before the job's further arguments.")
        taken = own[: len(moved)] if rest else ()
        return moved + rest, named | {key: value for key, value in kwargs.items() if key not in taken or key in names}

    def resolve(self) -> None:
        """Resolve the annotations now rather than at the first call.

        Raises:
            BadTask: an annotation can't be resolved.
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
            places = self._places
        except BadTask as error:
            yield BadAnnotation(str(error), "The task can be neither enqueued nor run.", "Correct the annotation.")
            return
        for name, place in places.items():
            why, fix = "A value of that type is refused.", "Annotate the type that is really passed."
            if name in self._unresolved:
                problem = f"cannot be resolved: {one_line(self._unresolved[name])}"
            elif (cause := place.find_problem()) is not None:
                problem = f"cannot be restored from JSON: {cause}"
            elif place.is_ignored:
                problem, fix = 'needs annotations="enforce"', "Give the task that option."
            else:
                continue
            if place.is_lenient:
                why = "Its argument arrives as it was passed, or else as plain JSON."
            elif name not in self.checkpoints:
                fix += ' Until then, the task option annotations="warn" lets any argument pass.'
            if name not in self.checkpoints and self._signature.parameters[name].default is not _Kind.empty:
                fix += " If only direct calls pass it, its jobs work; annotate it as Any to end this warning."
            fix += self._outer.advice
            yield BadAnnotation(f"The annotation of parameter {name!r} of task {self._name} {problem}.", why, fix)

    @LazyProperty
    def _places(self) -> dict[str, Place]:
        """One per parameter; made at the first call, when names used in annotations exist."""
        places = {name: self._make_place(name, name) for name in (*self._signature.parameters, *self.checkpoints)}
        for place in places.values():
            if not place.is_lenient and (error := place.find_unresolved()):
                raise BadTask(f"{place.subject} has an annotation that can't be resolved: {error}. {_IMPORT}")
        return places

    @LazyProperty
    def result(self) -> Place:
        """The place of the task's result. Raises `BadTask` if an annotation can't be resolved."""
        return self._make_place("return", "result")

    def _make_place(self, name: str, shown: str) -> Place:
        return Place(
            self._declared_hint(name),
            f"The result of task {self._name}" if name == "return" else self._subject(name),
            shown,
            is_private=self._is_private,
            is_lenient=self._is_lenient and name not in self.checkpoints,
            advice="" if name == "return" else self._outer.advice,
            more=lambda: self.other_results(),  # noqa: PLW0108 -- the app replaces it
        )

    def _place_of_keyword(self, key: str) -> Place:
        place = self._places[self._keyword(key)]
        return place if key in self._keywords else place.renamed(self._subject(key), key)

    def result_hint(self) -> Any:
        """Return the annotation of the result, or `Any` if it can't be resolved."""
        with suppress(BadTask):  # the task's own calls report it
            return self._hints.get("return", Any)
        return Any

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
    def _hints(self) -> dict[str, Any]:
        hints, self._unresolved = resolve_all(self._function)
        for name in self._outer.supplied - self.checkpoints.keys():  # a session needs no JSON form
            self._unresolved.pop(name, None)
            if name in hints and Place(hints[name], name, name).find_problem() is not None:
                del hints[name]
        for name, error in self._unresolved.items():
            if not self._is_lenient or name in self.checkpoints:
                raise BadTask(
                    f"The annotations of task {self._name} can't be resolved: {error} (in {name!r}). {_IMPORT}"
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

    @LazyProperty
    def _decoder_at_once(self) -> msgspec.json.Decoder[Any] | None:
        """A decoder of whole bodies, four times as fast as one per value; None if a value needs more than that."""
        places = self._places
        carriers = [places[name].carrier for name in self._positional]
        if not all(carrier.is_simple for carrier in carriers):
            return None
        fields = [(f"p{place}", each.decoder and each.decoder.type, UNSET) for place, each in enumerate(carriers)]
        try:
            args = msgspec.defstruct("Args", fields, array_like=True, forbid_unknown_fields=True, gc=False)
            body = msgspec.defstruct("Body", [("args", args)], bases=(Arguments,))
            return msgspec.json.Decoder(body, dec_hook=from_json)
        except Exception:  # noqa: BLE001 -- msgspec runs code of the types; each was accepted by itself
            return None

    def _subject(self, name: str) -> str:
        """Name a parameter at the start of a message."""
        return f"Parameter {name!r} of task {self._name}"

    def _names(self, count: int) -> Sequence[str]:
        extra = count - len(self._positional)
        if extra <= 0:
            return self._positional[:count]
        if self._rest is None:
            raise CodeLacks(
                f"{self._name}{self._signature} takes {len(self._positional)} positional arguments, not {count}."
                + self._outer.advice
            )
        return self._positional + [self._rest] * extra

    def _keyword(self, key: str) -> str:
        if key in self._keywords:
            return key
        if self._others is None:
            raise CodeLacks(
                f"{self._name}{self._signature} has no parameter {key!r}.{self._outer.advice} If a deployment has "
                "renamed or removed it, let the task accept it again, and replay the job."
            )
        return self._others


def _join(shape: _Shape, count: int, stored: Sequence[Stored]) -> bytes:
    """Return the body of a call with `count` positional arguments."""
    values: list[Raw] = []
    fixes: list[Raw] = []
    needed = False
    for data, own in stored:
        values.append(Raw(data))
        fixes.append(Raw(own or CHECKED))
        needed = needed or len(own) > len(CHECKED)
    kwargs = dict(zip(shape.kept, values[count:], strict=True)) if shape.kept else {}
    return ENCODER.encode(as_body(values[:count], kwargs, shape.names, fixes if needed else UNSET))


def _check_ended(place: Place, inputs: Inputs) -> None:
    if inputs.has_ended and is_plain_json(place.carrier.hint):
        raise BadArguments(
            f"{place.subject} gets the .ended of a call, but its annotation has no Ended. Annotate it, as in "
            "Ended[int] or list[Ended[Any]], or pass .output for the result itself."
        )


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
