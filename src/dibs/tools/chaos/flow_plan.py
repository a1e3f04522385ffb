"""The random flows of `dibs chaos --flows`, and the ids of their jobs. No I/O."""

import random
from typing import Literal, get_args

import msgspec
from msgspec.structs import replace

#: What a step does. `flaky` fails on its first run, and `killer` kills its executor once. `broken` is buried until it
#: is replayed, and `hopeless` is buried and dropped. `stuck` retries until it is cancelled. `fan` fans out.
Behavior = Literal["quick", "slow", "flaky", "killer", "broken", "hopeless", "stuck", "fan"]
#: How a step waits for an input: for its `.output`, for its `.ended`, or with `after=`.
Edge = Literal["output", "ended", "after"]
#: The option that gives a step its key.
KeyKind = Literal["unique", "limit", "order"]

#: The weight of each behavior. Executors are slow to replace, so few steps kill theirs.
_BEHAVIORS: dict[Behavior, int] = {
    "quick": 580, "slow": 200, "flaky": 60, "killer": 3, "broken": 40, "hopeless": 15, "stuck": 20, "fan": 80,
}  # fmt: skip
_EDGES: dict[Edge, int] = {"output": 5, "ended": 2, "after": 2}
#: The most steps before a flow's last ones, the most inputs of such a step, and the most levels of fan-outs.
_STEPS, _INPUTS, _LEVELS = 7, 3, 2
#: A step with a key has three risks, each one in this number: a cancel while pending, its expiry, or a child's.
_DISTURBED = 6
#: Separates a flow's id from a step's place in it.
_SEPARATOR = "_"


class Key(msgspec.Struct, frozen=True):
    """A key that admits one job at a time, and covers its children."""

    kind: KeyKind
    number: int

    @property
    def name(self) -> str:
        """The key's name in the report."""
        return f"covering {self.kind} {self.number}"


class PlannedStep(msgspec.Struct, frozen=True, omit_defaults=True):
    """One job of a flow."""

    behavior: Behavior
    #: The places of earlier steps.
    inputs: tuple[tuple[int, Edge], ...] = ()
    #: The flow that a `fan` step returns.
    children: tuple[PlannedStep, ...] = ()
    #: A `stuck` step is cancelled through the next step, which waits only for it.
    has_guard: bool = False
    #: A `stuck` step is cancelled through the job whose child it is.
    cancels_parent: bool = False
    key: Key | None = None
    #: It expires soon, and is then replayed.
    expires: bool = False


def make_flow(dice: random.Random, level: int = 0) -> tuple[PlannedStep, ...]:
    """Return a random graph, inputs first. Its last step waits for all others, directly or not.

    Outside a fan-out, the last step waits for any end, so its run proves that the flow has ended.
    """
    steps: list[PlannedStep] = []
    is_batch = dice.randrange(3) == 0
    for _ in range(dice.randint(0, _STEPS >> level)):
        (behavior,) = dice.choices(list(_BEHAVIORS), list(_BEHAVIORS.values()))
        if behavior == "fan" and level == _LEVELS:
            behavior = "quick"
        places = dice.sample(range(len(steps)), 0 if is_batch else min(len(steps), dice.randint(0, _INPUTS)))
        children = make_flow(dice, level + 1) if behavior == "fan" else ()
        has_guard = behavior == "stuck" and dice.randrange(2) == 0
        steps.append(PlannedStep(behavior, tuple((place, _edge(dice)) for place in places), children, has_guard))
        if has_guard:
            steps.append(PlannedStep("quick", ((len(steps) - 1, "after"),)))
    needed = {place for step in steps for place, _ in step.inputs}
    loose = [place for place in range(len(steps)) if place not in needed]
    return (*steps, PlannedStep("quick", tuple((place, _edge(dice) if level else "ended") for place in loose)))


def _edge(dice: random.Random) -> Edge:
    return dice.choices(list(_EDGES), list(_EDGES.values()))[0]


def with_keys(dice: random.Random, steps: tuple[PlannedStep, ...], number: int) -> tuple[PlannedStep, ...]:
    """Give a key to each step that fans out. Children get none, because two flows could then wait for each other."""
    return tuple(_with_key(dice, step, number) if step.behavior == "fan" else step for step in steps)


def _with_key(dice: random.Random, step: PlannedStep, number: int) -> PlannedStep:
    step = replace(step, key=Key(dice.choice(get_args(KeyKind)), number))
    match dice.randrange(_DISTURBED):
        case 0:
            return replace(
                step, children=(PlannedStep("stuck", cancels_parent=True), PlannedStep("quick", ((0, "after"),)))
            )
        case 1:
            return replace(step, expires=True)
        case 2:
            return replace(step, children=(*step.children[:-1], replace(step.children[-1], expires=True)))
        case _:
            return step


def step_ids(last: str, steps: tuple[PlannedStep, ...]) -> list[str]:
    """Return the ids of a flow's jobs, given that of the last one."""
    return [*(f"{last}{_SEPARATOR}{place}" for place in range(len(steps) - 1)), last]


def cancel_target(job: str, step: PlannedStep) -> str:
    """Return the id that the operator cancels if this job is stuck."""
    last, _, place = job.rpartition(_SEPARATOR)
    if step.cancels_parent:
        return last.rpartition(_SEPARATOR)[0]
    return f"{last}{_SEPARATOR}{int(place) + 1}" if step.has_guard else job


def fan_id(job: str, run: str) -> str:
    """Return the id of the last child that a run returns. It differs between runs, so that a second set shows."""
    return f"{job}{_SEPARATOR}r{run[-8:]}"


def flow_of(job: str) -> str:
    """Return the id that the producer knows: that of the last job of the whole flow."""
    return job.partition(_SEPARATOR)[0]


def result_of(job: str, run: str) -> str:
    """Return the result of a run that does not fan out."""
    return f"{job}@{run}"
