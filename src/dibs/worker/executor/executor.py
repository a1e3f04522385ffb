"""The core of an executor: the imported app, its hooks, and the connection to the supervisor."""

import functools
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextvars import Context, copy_context
from typing import Any, NoReturn

from dibs.app import Dibs, hooks_of, make_runner
from dibs.brokers.url import scheme_of
from dibs.client.state import state_of
from dibs.current import RUNS_HERE
from dibs.errors import BadTask, SecretError
from dibs.execution.earlier_steps import StepHost
from dibs.execution.hooks import name_of
from dibs.execution.lifespan import Lifespan
from dibs.execution.outcome_log import has_handlers
from dibs.execution.retries import judge_timeout
from dibs.execution.run import Call
from dibs.execution.thread_contexts import stop_inheritance
from dibs.model.keyring import KEYRING
from dibs.model.options import Policy
from dibs.operations.schedule_catalog import describe_late
from dibs.outcome import Done, JobInterrupted, Outcome, Reason, clip_error
from dibs.system import inspection
from dibs.system.blocking import has_green_threads
from dibs.task import AnyTask
from dibs.worker.executor import stacks
from dibs.worker.executor.greenlets import find_gevent, start_new_thread
from dibs.worker.executor.importing import absolute_url
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.logins import serve_logins
from dibs.worker.executor.logs.log_setup import listen
from dibs.worker.executor.own_code import OwnCode
from dibs.worker.executor.runs.alarms import Alarms
from dibs.worker.executor.runs.explanations import explain_loop
from dibs.worker.executor.runs.isolation import Isolation
from dibs.worker.executor.runs.leftovers import Leftovers, must_wait
from dibs.worker.executor.runs.progress import ProgressSender
from dibs.worker.executor.runs.run_wrapper import FunctionWatch, Interrupter
from dibs.worker.executor.runs.start_marks import StartWait
from dibs.worker.executor.wrappers import explain_skipped, find_skipped
from dibs.worker.frames import (
    Ready,
    Revise,
    Revised,
    Setup,
    Start,
    StartFailed,
    Superseded,
    TasksLoaded,
    TimerStarted,
)
from dibs.worker.other_apps import advise_unknown, find_other_apps
lazy from dibs.execution.async_as_sync import as_sync

_GREEN_THREADS = (
    "A library such as eventlet has replaced Python's threads, so all slots but one would hang. "
    "Start the worker with -c 1, or use gevent."
)


def _check_secret_keys(app: Dibs) -> str:
    """Return why the app's secrets cannot work, or ""."""
    task = next((task for task in app.tasks.values() if task.signature._needs_key), None)  # noqa: SLF001
    try:
        _ = KEYRING.ids() if task is None else KEYRING.first()
    except SecretError as error:
        return str(error) if task is None else f"Task {task.name} has a Secret. {error}"
    return ""


def _hide_interruptions(gevent: Any) -> None:
    """Print no traceback when `JobInterrupted` ends a thread or a greenlet that a task has started."""
    report = threading.excepthook
    threading.excepthook = lambda raised: None if raised.exc_type is JobInterrupted else report(raised)
    if gevent is not None:
        gevent.hub.Hub.NOT_ERROR += (JobInterrupted,)


class Executor:
    """The state and the steps that `pools/thread_pool.py` and `pools/asyncio_pool.py` share."""

    def __init__(
        self, link: SupervisorLink, app: Dibs, setup: Setup, isolation: Isolation, leftovers: Leftovers
    ) -> None:
        self.link = link
        self.slots = setup.slots
        self.isolation = isolation
        self.leftovers = leftovers
        self._logs_json = setup.logs_json
        #: The gevent module, if the slots are greenlets.
        self.gevent: Any = None
        self.alarms = Alarms()
        self.sender = ProgressSender(link, self.alarms)
        self.lifespan = Lifespan(*app.hooks)
        self.runner = make_runner(app)
        self._schedules = app.schedules._pack()  # noqa: SLF001
        self._catalog = app.schedules._pack_catalog()  # noqa: SLF001
        self._app = app
        #: By task, the policy and the attempt of its last job with a time limit, and `judge_timeout` for them.
        self._overtimes: dict[str | None, tuple[tuple[Policy, int], tuple[float | None, Reason]]] = {}
        self._own_code = OwnCode(app)
        self.runner.on_load = self._on_load
        self.runner.worker_started = setup.started
        self.runner.advise_unknown = lambda name: advise_unknown(name, app.tasks, find_other_apps(app))

    def find_async(self) -> str | None:
        """Name a start or stop hook, a task or a consumer that needs an event loop."""
        if (hook := self.lifespan.find_async()) is not None:
            return f"the hook {name_of(hook)}"
        names = [f"the task {task.name}" for task in self._app.tasks.values() if task.is_async]
        names += [f"the consumer {name_of(each.function)}" for each in self._app.listeners.values() if each.is_async]
        return names[0] if names else None

    async def start(self, after_hooks: Callable[[], None] = lambda: None) -> None:
        """Run the start hooks, and send `Ready` or `StartFailed` to the supervisor."""
        app = self._app
        try:
            await self.lifespan.start()
        except BaseException as error:  # noqa: BLE001 -- any error of a hook must reach the supervisor
            if (cause := self.find_async()) is not None:
                explain_loop(error, cause)
            self.link.send(StartFailed(clip_error(f"An on_start hook failed.\n{traceback.format_exc()}")))
            sys.exit(1)
        after_hooks()
        if problem := _check_secret_keys(app) or find_skipped(app):  # the hooks may fetch keys and import tasks
            self.link.send(StartFailed(problem))
            sys.exit(1)
        if has_green_threads():
            self.gevent = find_gevent()
            if self.gevent is None and self.slots > 1 and self.find_async() is None:
                self.link.send(StartFailed(_GREEN_THREADS))
                sys.exit(1)
        _hide_interruptions(self.gevent)
        self.leftovers.trace_imported()
        stop_inheritance()
        inspection.listen(lambda: stacks.report(self.link, self.isolation.running))
        if (dumps := self.link.take_dump_pipe()) is not None:
            inspection.dump_to(dumps)
        logs_outcomes = has_handlers()  # before `listen` adds those of dibs
        listen(
            self._own_code, self.link.warn, as_json=self._logs_json
        )  # after the hooks, which may configure logging
        for warning in hooks_of(app).check_integrations():
            self.link.warn(warning)
        for task in app.tasks.values():
            self._check_task(task)
        address = state_of(app).connection.locate()
        if address.login is not None:
            serve_logins(self.link, address.login)
        scheme = scheme_of(absolute_url(app))
        self.link.largest_batch, self.link.is_lost_early = scheme.most_held // 3, scheme.is_lost_early
        self.link.has_ledger = address.options.get("ledger") != "off"
        self.sender.step_host = StepHost(lambda: app.broker.ledger, hooks_of(app), scheme.has_log_ledger)
        RUNS_HERE.append(self.isolation.running)
        self.link.on_reconcile = functools.partial(self._on_reconcile, copy_context())
        self.link.send(
            Ready(
                url=absolute_url(app),
                namespace=app.namespace,
                may_declare=app.may_declare,
                queues=app.declared(),
                tasks=sorted(app.tasks),
                on_dead=hooks_of(app).on_dead,
                hooks=hooks_of(app).names_in_worker(),
                schedules=self._schedules,
                catalog=self._catalog,
                logs_outcomes=logs_outcomes,
                setting=address.setting,
                unknown_task_limit=app.unknown_task_limit,
                keep_dead=state_of(app).keep_dead,
                gating=state_of(app).gating,
                private_tasks=sorted(self.runner.private_tasks.names),
            )
        )

    def _on_load(self, task: AnyTask) -> None:
        if problem := explain_skipped(task):
            raise BadTask(problem)
        self._own_code.add(task.__module__)
        self.link.send(TasksLoaded({task.name: describe_late(task)}, state_of(self._app).gating.extended_limits))
        self._check_task(task)

    def _check_task(self, task: AnyTask) -> None:
        for found in task.signature.find_bad_annotations():
            self.link.warn("%s %s %s", *found)

    def _on_reconcile(self, context: Context, frame: Revise | Superseded) -> None:
        if isinstance(frame, Superseded):
            self.runner.superseded = frame.tasks
        else:  # on a thread, because every slot may be busy for hours
            start_new_thread(lambda: context.copy().run(self._revise, frame), ())

    def _revise(self, frame: Revise) -> None:
        revised = []
        try:
            revised = self.runner.revise_waiting(frame.messages, frame.missing)
        finally:
            self.link.send(Revised(frame.number, revised))

    async def stop(self) -> None:
        """Run the stop hooks, and close the broker that the tasks used."""
        for delay in self.link.outcome_log.delays():  # a stop hook may close what a log handler needs
            time.sleep(delay)
        await self.lifespan.stop()
        self._app.close()

    def run(self, start: Start, interrupter: Interrupter) -> Outcome:
        """Run a job on this thread."""
        if self.link.outcome_log.pending:
            for delay in self.link.outcome_log.delays():
                time.sleep(delay)
        begun = self.runner.begin(start.message)
        if type(begun) is not Call or begun.is_async or begun.policy.on_crash == "bury":
            begun = self._prepare(start, begun)
            if not isinstance(begun, Call):
                return begun
        return self.call(start.number, begun, interrupter)

    def _prepare(self, start: Start, begun: Call | Outcome) -> Call | Outcome:
        """Wait for a job's start mark if it needs one, and make its function a sync one."""
        if self.runner.needs_start_mark(start.message, begun):
            wait = StartWait(self.link, start.number)
            for delay in wait.delays():
                time.sleep(delay)
                self.link.poll()
            begun = wait.instead or begun
        if isinstance(begun, Call) and begun.is_async:  # `find_task` has loaded the app's first coroutine function
            return as_sync(begun)
        return begun

    def call(self, number: int, call: Call, interrupter: Interrupter) -> Outcome:
        """Run a sync function within its time limit, and in a copied context, so that no variable outlasts it."""
        timeout, message = call.policy.timeout, call.message
        if timeout is not None:
            self.announce(number, call, timeout)
        watch = FunctionWatch(self.link, self.sender, number, message, timeout, interrupter=interrupter)
        if self.gevent is not None:
            watch.greenlet = self.gevent.getcurrent()
        self.isolation.running[watch] = message.task or "none"
        outcome = copy_context().run(call.run, watch)
        if watch.sent is not None or (type(outcome) is not Done and must_wait(message, outcome)):
            for delay in self.leftovers.delays(watch, message.task or "none", number, outcome):
                time.sleep(delay)
        self.isolation.end(watch)
        return outcome

    def announce(self, number: int, call: Call, timeout: float) -> None:
        """Notify the supervisor that a run with a time limit begins.

        At the limit, this process may be unresponsive.
        """
        task, attempt = call.message.task, call.message.attempt
        known = self._overtimes.get(task)
        if known is None or known[0] != (call.policy, attempt):
            known = self._overtimes[task] = (call.policy, attempt), judge_timeout(call.message, call.policy)
        delay, reason = known[1]
        self.link.start_timer(TimerStarted(number, timeout, delay, reason))


def end_with(error: BaseException | None) -> NoReturn:
    """Exit this process at once. A run's outcome cannot be reported, so the supervisor would wait for it forever."""
    try:
        traceback.print_exception(error)
        sys.stderr.flush()
    finally:
        os._exit(70)
