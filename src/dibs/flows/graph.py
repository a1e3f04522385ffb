"""Turns prepared calls, with all that they wait for, into the messages of flows. Nothing here is recursive."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from msgspec.structs import force_setattr

from dibs.errors import BadOption, JobExists
from dibs.job import Prepared
from dibs.model.flows import FIRST_VERSION, check_count, check_size, outputs_in, with_membership
from dibs.model.message import Message

#: One step on the way of messages to the broker, such as the `on_enqueue` hooks.
Step = Callable[[Sequence[Message]], Sequence[Message]]
_Call = Prepared[Any]


class CallGraph:
    """Calls of which some wait for others. Calls that are connected form one flow; the rest are plain jobs.

    Raises:
        BadOption: two different calls of a flow have the same id.
        JobExists: a call was enqueued before, in another flow or alone.
        MessageTooLarge: a flow has too many jobs.
    """

    def __init__(self, calls: Sequence[_Call]) -> None:
        self._calls = calls
        members = _collect(call for call in calls if call._inputs)  # noqa: SLF001 -- not part of the public interface
        self._flows = _divide(members)
        for flow, own in self._flows.items():
            _check(own, flow)
        for call in calls:
            _check_same(call, members.get(call.id, call))
        self._plain = [call for call in calls if call.id not in members]

    @property
    def members(self) -> list[_Call]:
        """The given calls and all that they wait for."""
        return [*self._plain, *(call for members in self._flows.values() for call in members)]

    def send(self, add_headers: Step, send: Step) -> list[Message]:
        """Send all jobs at once, in the caller's order. Return each given call's message as `send` returns it."""
        messages = list(add_headers([call.message for call in self._plain]))
        for flow, members in self._flows.items():
            messages += join(add_headers([call.message for call in members]), flow)
        if len(self._calls) > 1:
            places = _find_places(self._calls, self.members)
            messages.sort(key=lambda message: places[message.id])
        sent = dict(zip((message.id for message in messages), send(messages), strict=True))
        return [sent[call.id] for call in self._calls]

    def mark_stored(self) -> None:
        """Note in each call that it was enqueued."""
        for call in self._plain:
            force_setattr(call, "_stored_in", call.id)
        for flow, members in self._flows.items():
            for call in members:
                force_setattr(call, "_stored_in", flow)


def collect_children(calls: Iterable[_Call], parent: str) -> list[_Call]:
    """Return the calls in a job's result and all that they wait for, inputs first. It raises as `CallGraph` does."""
    members = _collect(calls)
    if parent in members:
        raise BadOption(f"A call in the result of job {parent!r} has the id of that job. Give it another id=.")
    children = list(members.values())
    _check(children, None)
    return children


def join(messages: Sequence[Message], flow: str, returned: Iterable[str] = ()) -> list[Message]:
    """Return the messages as new members of a flow, or raise `MessageTooLarge`.

    `returned` has the members whose outputs are in a result that another job needs.
    """
    needed = {*returned, *(job for message in messages for job in outputs_in(message))}
    members = [with_membership(message, flow, FIRST_VERSION, is_needed=message.id in needed) for message in messages]
    check_size(members)
    return members


def _collect(calls: Iterable[_Call]) -> dict[str, _Call]:
    """Return the calls and all that they wait for by id, inputs before their dependents."""
    seen: dict[str, _Call] = {}
    ordered: dict[str, _Call] = {}
    pending = [(call, False) for call in calls][::-1]
    while pending:
        call, has_its_inputs = pending.pop()
        job, inputs = call.message.id, call._inputs  # noqa: SLF001
        if has_its_inputs:
            ordered[job] = call
        elif job in seen:
            _check_same(call, seen[job])
        elif inputs:
            seen[job] = call
            pending.append((call, True))
            pending += [(each, False) for each in reversed(inputs)]
        else:
            seen[job] = ordered[job] = call
    return ordered


def _check_same(call: _Call, other: _Call) -> None:
    if other is not call and other.message != call.message:
        raise BadOption(
            f"Two different calls of a flow have the id {call.id!r}. Give each its own id=, or prepare the call once "
            "and use it in both places."
        )


def _divide(members: dict[str, _Call]) -> dict[str, list[_Call]]:
    """Return the calls of each flow in their order, by the flow's id, which is that of its last call."""
    later = {job: job for job in members}

    def last(job: str) -> str:
        while later[job] != job:
            later[job] = later[later[job]]
            job = later[job]
        return job

    for job, call in members.items():
        for each in call._inputs:  # noqa: SLF001
            later[last(each.message.id)] = job
    flows: dict[str, list[_Call]] = {}
    for job, call in members.items():
        flows.setdefault(last(job), []).append(call)
    return flows


def _check(members: Sequence[_Call], flow: str | None) -> None:
    """Refuse what not every broker can notice. The same flow may be enqueued again, as a single call may."""
    check_count(len(members))
    if taken := [call for call in members if call._stored_in not in (None, flow)]:  # noqa: SLF001
        raise JobExists(
            f"The call {taken[0].id} of task {taken[0].message.task} is already enqueued, so a new job cannot wait "
            "for it. Enqueue all jobs that need it together, with app.enqueue_many([...]), or prepare it again.",
            ids=[call.id for call in taken],
        )


def _find_places(calls: Sequence[_Call], members: Sequence[_Call]) -> dict[str, int]:
    """Return the position in `calls` at which each job is sent. In `members`, inputs precede their dependents.

    An input that is not in `calls` goes with the first call that needs it. No job is sent before its inputs.
    """
    given = {call.id: place for place, call in reversed(list(enumerate(calls)))}
    places = dict(given)
    for call in reversed(members):
        for each in call._inputs:  # noqa: SLF001
            if each.id not in given:
                places[each.id] = min(places[call.id], places.get(each.id, len(calls)))
    for call in members:
        for each in call._inputs:  # noqa: SLF001
            places[call.id] = max(places[call.id], places[each.id])
    return places
