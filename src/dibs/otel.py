"""OpenTelemetry spans from enqueue to run. Needs the `otel` extra; the application's SDK exports the spans.

    from dibs.otel import instrument

    app = Dibs()
    instrument(app)

The names follow OpenTelemetry's semantic conventions for messaging. The context travels in the message's headers, as
W3C `traceparent` and `tracestate`, on every broker, so traces continue in programs in other languages.
"""

from collections.abc import Sequence
from contextlib import ExitStack

import msgspec

from dibs.app import Dibs, hooks_of
from dibs.brokers.contract import Merged
from dibs.brokers.schemes import SCHEMES
from dibs.brokers.url import parse
from dibs.client.enqueuer import Send
from dibs.client.state import state_of
from dibs.current import CurrentJob, message_of, watch_here
from dibs.execution.hooks import Around, Integration
from dibs.model.message import Message
from dibs.model.options import find_snooze
from dibs.model.passwords import sealed
from dibs.outcome import Retry
from dibs.text.commands import install_command

try:
    from opentelemetry import context, trace
    from opentelemetry.trace import Link, Span, SpanContext, SpanKind, Status, StatusCode, Tracer, TracerProvider
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ModuleNotFoundError as missing:
    raise ModuleNotFoundError(
        f"OpenTelemetry is not installed. Install it: {install_command('otel')}", name=missing.name
    ) from missing

#: dibs' entry in `tracestate`: the span of the run before this one.
_OWN = "dibs"
_PROPAGATOR = TraceContextTextMapPropagator()


def instrument(app: Dibs, *, tracer_provider: TracerProvider | None = None) -> None:
    """Create a span for each enqueue and each run of an app's jobs and raw messages, and for each called step.

    Args:
        app: the app. Call this next to its definition, so that workers call it too.
        tracer_provider: the provider of the spans. Default: the global one, which may be set later.
    """
    tracing = Tracing(app, tracer_provider)
    hooks_of(app).install(
        "otel", Integration(Around(tracing.process), around_send=tracing.send, around_step=tracing.step)
    )
    state_of(app).origins.record()


class Tracing:
    """Makes an app's spans."""

    def __init__(self, app: Dibs, provider: TracerProvider | None) -> None:
        self._app = app
        self._tracer: Tracer = trace.get_tracer("dibs", tracer_provider=provider)
        #: The broker's attributes for all spans, and its URL. An app can switch to another broker.
        self._broker: tuple[str, dict[str, str | int]] = ("", {})

    def send(self, send: Send, messages: Sequence[Message]) -> Merged:
        """Send messages, each with the context of a new span."""
        spans = [
            self._tracer.start_span(
                f"send {message.queue}", kind=SpanKind.PRODUCER, attributes=self._attributes(message, "send")
            )
            for message in messages
        ]
        try:
            return send([_carrying(message, span) for message, span in zip(messages, spans, strict=True)])
        except BaseException as error:
            for span in spans:
                _fail(span, error)
            raise
        finally:
            for span in spans:
                span.end()

    def process(self, job: CurrentJob) -> ExitStack:
        """Wrap a run in a span, to which the next attempt will link."""
        message = message_of(job)
        headers = {name: value for name, value in message.headers.items() if isinstance(value, str)}
        sent = _PROPAGATOR.extract(headers)
        origin = trace.get_current_span(sent).get_span_context()
        span = self._tracer.start_span(
            f"process {message.queue}",
            context=sent,
            kind=SpanKind.CONSUMER,
            attributes={**self._attributes(message, "process"), "dibs.job.attempt": message.attempt},
            links=_former(origin),
        )
        _mark(message, origin, span)
        return self._enter(span, message, is_run=True)

    def step(self, message: Message, name: str) -> ExitStack:
        """Wrap the call of a step in a span."""
        attributes = {"dibs.step": name, "dibs.task": message.task or "", "messaging.message.id": message.id}
        return self._enter(self._tracer.start_span(f"step {name}", attributes=attributes), message, is_run=False)

    def _enter(self, span: Span, message: Message, *, is_run: bool) -> ExitStack:
        def record(_kind: object, error: BaseException | None, _traceback: object) -> None:
            if is_run and (watch := watch_here()) is not None and watch.is_interrupted_at_save:
                span.add_event("handover")
            elif error is not None and (snooze := find_snooze(error)) is not None:
                span.add_event("snooze", {} if message.is_private else {"dibs.reason": str(snooze)})
            elif isinstance(error, Retry):  # a request, not an error
                span.add_event("retry", {} if message.is_private else {"dibs.reason": str(error)})
            elif error is not None:
                _fail(span, error, is_private=message.is_private)

        stack = ExitStack()  # `contextmanager`, and so `trace.use_span`, fails on a frozen exception
        stack.callback(span.end)
        stack.callback(context.detach, context.attach(trace.set_span_in_context(span)))
        stack.push(record)
        return stack

    def _attributes(self, message: Message, operation: str) -> dict[str, str | int]:
        if self._broker[0] != self._app.url:
            self._broker = self._app.url, _describe(self._app.url)
        attributes = {
            **self._broker[1],
            "messaging.destination.name": message.queue,
            "messaging.message.id": message.id,
            "messaging.operation.name": operation,
            "messaging.operation.type": operation,
        }
        return attributes if message.task is None else {**attributes, "dibs.task": message.task}


@sealed
def _describe(url: str) -> dict[str, str | int]:
    """Return what system it is, by its older and its present name, and the server where it is known which one."""
    address = parse(url)
    system = SCHEMES[address.scheme].messaging_system
    named: dict[str, str | int] = {"messaging.system": system, "messaging.system.name": system}
    if len(address.hosts) != 1:
        return named
    ((host, port),) = address.hosts
    return {**named, "server.address": host, "server.port": port or address.default_port}


def _carrying(message: Message, span: Span) -> Message:
    """Return the message with a span's context in its headers."""
    headers = dict(message.headers)
    _PROPAGATOR.inject(headers, trace.set_span_in_context(span))
    return msgspec.structs.replace(message, headers=headers)


def _former(origin: SpanContext) -> list[Link]:
    """Return a link to the run before this one."""
    try:
        span_id = int(origin.trace_state.get(_OWN, ""), 16)
    except ValueError:
        return []  # it is the first
    former = SpanContext(origin.trace_id, span_id, is_remote=True, trace_flags=origin.trace_flags)
    return [Link(former)] if former.is_valid else []


def _mark(message: Message, origin: SpanContext, span: Span) -> None:
    """Add this run's span to the headers that a retry will have. The sender's span stays the parent."""
    own = span.get_span_context()
    if not origin.is_valid or not own.is_valid or own.trace_id != origin.trace_id:
        return
    state = origin.trace_state
    if _OWN in state:  # else deleting it is worth a warning to OpenTelemetry
        state = state.delete(_OWN)
    state = state.add(_OWN, f"{own.span_id:016x}")
    message.headers["tracestate"] = state.to_header()


def _fail(span: Span, error: BaseException, *, is_private: bool = False) -> None:
    """Record an error on a span. For a private job, record only its class."""
    name = type(error).__qualname__
    span.set_attribute("error.type", name)
    if is_private:
        span.set_status(Status(StatusCode.ERROR))
    else:
        span.record_exception(error)
        span.set_status(Status(StatusCode.ERROR, f"{name}: {error}"))
