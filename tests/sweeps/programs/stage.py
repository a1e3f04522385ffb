"""Runs steps on one broker, and collects what a user can see there."""

from dibs.ledger.job_info import ENDED
from dibs.model.message import now_ms
from tests.support.waiting import TIMEOUT, until
from tests.sweeps.programs.differences import OF_LIMITS, allow
from tests.sweeps.programs.old_rules import find_old_rules
from tests.sweeps.programs.tasks import NEVER, QUEUES, make_app
from tests.sweeps.programs.worker import Worker


class Stage:
    def __init__(self, world, has_checkpoints):
        self.has_checkpoints = has_checkpoints
        self._address = world.url, getattr(world, "namespace", "")
        self.version = "plain"
        self.app = make_app(*self._address, self.version, has_checkpoints)
        world.open().declare(self.app.declared())  # the world deletes only the queues that it knows
        self.worker = Worker(*self._address, self.version, has_checkpoints)
        self.calls = {}
        #: The jobs that may have saved or snoozed, and those that have fanned out.
        self.advanced, self.fanned_out = set(), set()
        self.paused_queues, self.paused_tasks = set(), set()
        #: The jobs from before the last deployment.
        self._older = set()
        #: The last result of `look`.
        self.view = {"code": {"version": self.version, "older jobs": self._older}, "worker": {}}
        self._answer = None

    def close(self):
        self.worker.kill()
        self.app.close()

    def replace_worker(self):
        self.worker.kill()
        self.worker = Worker(*self._address, self.version, self.has_checkpoints)

    def switch_to(self, version):
        self.app.close()
        self.version, self._older = version, set(self.calls)
        self.app = make_app(*self._address, version, self.has_checkpoints)
        self.replace_worker()
        until(lambda: self.worker.ask("is_caught_up"))

    def lead(self, step):
        """Run a step, and return the view once nothing is left to happen. This needs an exact ledger."""
        self._answer = step.run(self)
        try:
            until(
                lambda: self.view == self.look() and not self._unsettled() and self.view == self.look(),
                within=TIMEOUT,
            )
        except AssertionError as error:
            error.add_note(f"These jobs should have moved on: {self._unsettled()}")
            raise
        return self.view

    def follow(self, step, expected):
        """Run a step, and wait for the view that it has led to on SQLite."""
        self._answer = step.run(self)
        capabilities = self.app.broker.capabilities
        if not capabilities.is_ledger_exact:
            until(lambda: self.worker.ask("knows_pauses", self.paused_queues, self.paused_tasks))
        expected = allow(expected, step, self.calls, capabilities)
        try:
            until(lambda: self._shows(expected), within=TIMEOUT)
        except AssertionError as error:
            error.add_note("\n".join(_compare(expected, self.look())))
            raise

    def look(self):
        """Return the view: a dict of facts for each job, key and queue."""
        self.view = dict(self._read())
        return self.view

    def _shows(self, expected):
        return all(ours == theirs for ours, theirs in zip(self._read(), expected.items(), strict=True))

    def _read(self):
        """Yield the items of the view. The cheap ones come first, because a comparison stops at a difference."""
        broker = self.app.broker
        yield "step", {"answer": self._answer}
        yield "code", {"version": self.version, "older jobs": self._older}
        yield "paused queues", dict.fromkeys(self.paused_queues, True)
        yield "worker", self.worker.ask("look")
        infos, endings = broker.ledger.find([*self.calls]), broker.ledger.endings([*self.calls])
        for job in self.advanced & infos.keys():
            if infos[job].status not in ENDED:  # `find` leaves out their checkpoints and snoozes
                infos[job] = broker.ledger.job(job) or infos[job]
        for job in self.calls:
            facts = _describe(job, infos.get(job), endings.get(job), self.paused_tasks)
            # No further run needs them after a fan-out, and SQLite erases them with the headers of a private job.
            if "task" in facts and job not in self.fanned_out and not _is_erased(infos[job]):
                facts |= _fields(infos[job], "checkpoints snoozes snooze_reason")
            yield job, facts
        limits = broker.gate.report().limits
        yield "limits", {f"{each.kind} {each.name}": _fields(each, OF_LIMITS) for each in limits}
        for queue in () if self.paused_tasks else broker.queues(QUEUES, only=True):
            yield f"queue {queue.name}", _fields(queue, "ready running delayed pending dead")
        yield "flows", _fields(broker.flows.summary(), "unfinished_jobs stalled_jobs")
        yield "old rules", dict(find_old_rules(self.app, self.calls, infos))

    def _unsettled(self):
        """Return the status of each job that has no reason to stay as it is, or the old rule that holds it."""
        infos = self.app.broker.ledger.find([*self.calls]).values()
        return {info.id: info.status for info in infos if not self._is_settled(info)} | self.view["old rules"]

    def _is_settled(self, info):
        broker = self.app.broker
        if info.status in ENDED:
            return True
        if info.status == "running":
            is_asked = broker.ledger.job(info.id).cancel_asked is not None
            return self.view["worker"].get(info.id, {}).get("is_stopping") == is_asked
        if info.status == "pending":
            return any(count.status not in ENDED for count in broker.flows.links(info.id).waits_for.counts)
        if info.queue in self.paused_queues:
            return True
        if info.status == "delayed":
            return info.task in self.paused_tasks or info.due > now_ms() + NEVER * 1000 / 2
        return info.expires is None and bool(broker.gate.blockers(info.id))


def _describe(job, info, ending, paused_tasks):
    if info is None:
        return {}
    if info.id != job:
        return {"merged into": info.id}
    facts = _fields(info, "task status queue priority attempt reason progress tags")
    if info.task in paused_tasks and info.status in {"ready", "delayed"}:
        facts["status"] = "paused"  # it alternates between the two, and so do the counts of its queue
    if info.status != "cancelled":
        facts["error"] = info.error_class
    if ending is not None:
        facts["ending"] = _fields(ending, "status result note")
    return facts


def _is_erased(info):
    return info.is_private and info.status in {"done", "cancelled"}


def _fields(value, names):
    return {name: getattr(value, name) for name in names.split()}


def _compare(expected, found):
    for subject in expected | found:
        theirs, ours = expected.get(subject, {}), found.get(subject, {})
        if bool(theirs) != bool(ours):
            yield f"{subject}: {ours or 'missing'} here, {theirs or 'missing'} on SQLite"
            continue
        for name in theirs | ours:
            if theirs.get(name) != ours.get(name):
                yield f"{subject}: {name} is {ours.get(name)!r} here, {theirs.get(name)!r} on SQLite"
