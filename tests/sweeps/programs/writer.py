"""Chooses the steps of a program, from a seed and the view after the previous step.

No order is promised among jobs that become ready at the same moment. So the jobs of one enqueue and its fan-outs have
different keys, unless their order is that of the list.
"""

import random

from tests.sweeps.programs import steps
from tests.sweeps.programs.differences import is_comparable
from tests.sweeps.programs.tasks import AT_ONCE, CHANGING, NEVER, QUEUES, TASKS, VERSIONS, Call, has_keys, tasks_of

_KEYED = [name for name, options in TASKS.items() if has_keys(options)]
#: The options of calls, with their values.
_USING = {
    "queue": ["other"],
    "priority": [1, 9],
    "delay": [NEVER],
    "expires": [AT_ONCE],
    "retries": [0, 2],
    "timeout": [NEVER],
    "keep": [NEVER],
    "headers": [{"tenant": "a"}, {"tenant": "b"}],
    "tags": [{"shop": 7}],
}
#: The weight of each way to end a run.
_ENDS = {"return": 16, "fan out": 8, "fail": 3, "bury": 4, "retry later": 1, "return no JSON": 1, "forget .output": 1}
_ENDS |= {"snooze": 3, "snooze at once": 2}


class Writer:
    def __init__(self, seed, stage):
        self._dice = dice = random.Random(seed)
        self._stage = stage
        # With few features in a program, they meet often.
        self._tasks = 2 * dice.sample(_KEYED, 2) + dice.sample([name for name in TASKS if name not in _KEYED], 2)
        if seed % 2:
            self._tasks += 12 * [CHANGING]
        self._options = dice.sample(list(_USING), 4)
        self._calls = {}
        #: For each job, the tasks and keys of its enqueue and of all fan-outs below that.
        self._taken = {}

    def write(self, length, capabilities):
        """Yield random steps, and then those that finish the work. The caller runs each before it takes the next."""
        weights = {
            self._enqueue: 8,
            self._end: 20,
            self._cancel: 3,
            self._handle_letter: 6,
            self._purge: 3,
            self._cancel_all: 1,
            self._retry_now: 1,
            self._start_now: 3,
            self._resume_limit: 6,
            self._pause: 2,
            self._pause_task: 2,
            self._replace_worker: 1,
        }
        if CHANGING in self._tasks:
            weights |= {self._deploy: 12, self._enqueue: 20}
        if self._stage.has_checkpoints:
            weights |= {self._save: 6, self._hand_over: 4, self._replace_worker: 4}
        while length:
            step = self._pick(weights)()
            if step and is_comparable(step, self._stage.view, capabilities):
                length -= 1
                yield step
        yield from map(steps.Resume, sorted(self._stage.paused_queues))
        yield from map(steps.ResumeTask, sorted(self._stage.paused_tasks))
        while job := self._any("running"):
            yield steps.End(job)

    def _enqueue(self):
        if len(self._jobs("running", "ready", "pending")) > 10:
            return None
        return steps.Enqueue(self._make_calls(self._dice.choice([1, 1, 1, 2, 3, 4]), set()))

    def _end(self):
        if not (job := self._any("running")):
            return None
        call, dice = self._calls[job], self._dice
        if self._stage.view["worker"][job]["is_stopping"] and dice.random() < 0.6:
            return steps.End(job, "stop")
        if "limit" in self._options_of(call.task) and dice.random() < 0.15:
            return steps.End(job, dice.choice(["pause the key", "snooze the key"]))
        is_covering = call.task.startswith("covering")
        how = "fan out" if is_covering and dice.random() < 0.5 else self._pick(_ENDS)
        if how not in {"fan out", "forget .output"}:
            return steps.End(job, how)
        if is_covering and isinstance(call.key, int) and dice.random() < 0.1:
            return steps.End(job, how, [Call(f"{job}-refused", call.task, call.key)])
        return steps.End(job, how, self._make_calls(dice.randint(1, 3), self._taken[job]))

    def _save(self):
        job = self._any("running")
        return job and steps.Save(job)

    def _hand_over(self):
        job = self._any("running")
        return job and not self._stage.view["worker"][job]["is_stopping"] and steps.End(job, "hand over")

    def _cancel(self):
        job = self._any(*self._dice.choice([["pending"], ["pending", "delayed", "ready", "running", "dead", "done"]]))
        return job and steps.Cancel(job)

    def _cancel_all(self):
        state = self._dice.choice(["pending", "delayed", "ready", "running"])
        job = self._any(state)
        return job and not self._stage.paused_tasks and steps.CancelAll(self._calls[job].task, state)

    def _handle_letter(self):
        letters = [job for job in self._jobs("dead") if self._stage.view[job]["reason"] != "dependency"]
        return letters and self._pick({steps.Replay: 2, steps.Drop: 1})(self._dice.choice(letters))

    def _purge(self):
        state = self._dice.choice(["ready", "delayed"])
        job = self._any(state)
        return job and not self._stage.paused_tasks and steps.Purge(self._stage.view[job]["queue"], state)

    def _retry_now(self):
        job = self._any("delayed")
        return job and steps.RetryNow(self._calls[job].task)

    def _start_now(self):
        job = self._any("delayed")
        return job and steps.StartNow(job)

    def _resume_limit(self):
        paused = [name for name, facts in self._stage.view.get("limits", {}).items() if facts["paused_keys"]]
        key = self._dice.choice([None, "0"])
        return paused and steps.ResumeLimit(self._dice.choice(paused).removeprefix("limit "), key)

    def _pause(self):
        if self._stage.paused_queues:
            return steps.Resume(*self._stage.paused_queues)
        return steps.Pause(self._dice.choice(QUEUES))

    def _pause_task(self):
        step = steps.ResumeTask if self._stage.paused_tasks else steps.PauseTask
        return "pausable" in self._tasks and step("pausable")

    def _replace_worker(self):
        return self._pick({steps.KillWorker: 2, steps.StopWorker: 1})()

    def _deploy(self):
        """Keep a version with keys until a job waits under it."""
        statuses = {facts["status"] for facts in self._stage.view.values() if facts.get("task") == CHANGING}
        if statuses & {"pending", "dead"}:
            return None  # a timer decides whether a later batch or the delivery changes such a job
        is_due = statuses & {"ready", "delayed"} or not has_keys(self._options_of(CHANGING))
        if not is_due:
            return None
        version = self._dice.choice(list(VERSIONS))
        return not self._has_rivals_in_both_queues(version) and steps.Deploy(version)

    def _has_rivals_in_both_queues(self, version):
        """Tell whether jobs would race for a key, because a deployment resumes one queue after the other."""
        jobs = [self._stage.view[job] for job in self._jobs("ready", "running")]
        return any(
            len({job["queue"] for job in jobs if job["task"] == task}) > 1
            for task, options in tasks_of(version).items()
            if has_keys(options)
        )

    def _make_calls(self, count, taken):
        calls = []
        for _ in range(count):
            call = self._make_call(calls, taken)
            calls.append(call)
            taken.add((call.task, call.key))
            self._calls[call.id], self._taken[call.id] = call, taken
        return calls

    def _make_call(self, earlier, taken):
        dice = self._dice
        inputs = {
            call.id: self._pick({"output": 2 * (call.task != "private"), "ended": 1, "after": 1})
            for call in earlier
            if dice.random() < 0.6
        }
        task = dice.choice(self._tasks)
        key = dice.choice([0, 0, 0, 1, *(job for job, edge in inputs.items() if edge == "output")])
        is_listed = (
            task == "ordered" and not inputs and any((c.task, c.key, c.inputs) == (task, key, {}) for c in earlier)
        )
        if task in _KEYED and (task, key) in taken and not is_listed:
            task = "plain"
        if task == CHANGING and any(other == CHANGING for other, _ in taken):  # some versions have only one key
            task = "plain"
        if task == CHANGING and dice.random() < 0.8:  # see `_deploy`
            inputs, key = {}, dice.choice([0, 0, 1])
        using = {name: dice.choice(_USING[name]) for name in self._options if dice.random() < 0.2}
        if task == "private":
            using.pop("tags", None)
        if isinstance(key, str):  # a timer decides whether a batch gives a delayed job the key from an output
            using.pop("delay", None)
        is_debounced = "debounced" in (self._stage.version if task == CHANGING else task)
        if is_debounced and dice.random() < 0.25:
            using["debounce"] = 0
        if is_debounced or "delay" in using:
            using.pop("expires", None)
        return Call(f"j{len(self._calls)}", task, key, inputs, using)

    def _options_of(self, task):
        return tasks_of(self._stage.version)[task]

    def _jobs(self, *statuses):
        return [job for job in self._calls if self._stage.view.get(job, {}).get("status") in statuses]

    def _any(self, *statuses):
        return self._dice.choice(self._jobs(*statuses) or [None])

    def _pick(self, weights):
        return self._dice.choices(list(weights), list(weights.values()))[0]
