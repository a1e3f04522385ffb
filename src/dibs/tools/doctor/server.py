"""Findings about a RabbitMQ server: its version, alarms and policies."""

import re
from collections.abc import Iterator, Mapping, Sequence

from dibs.model.checkpoints import CHECKPOINT_BYTES
from dibs.model.diagnostics import PolicyDiagnostics, RabbitDiagnostics
from dibs.text.commands import shell
from dibs.tools.doctor.finding import Finding
from dibs.tools.doctor.snapshot import DoctorSnapshot

#: The oldest version that dibs is tested with, and the first that supports a consumer timeout per queue.
_OLDEST, _OWN_LIMIT = (3, 10), (3, 12)
#: In ms. A worker renews a delivery after 20 minutes, and checks for that once a minute.
_RENEWED = 22 * 60_000
_RAISE_LIMIT = (
    "rabbitmqctl eval 'application:set_env(rabbit, consumer_timeout, 31536000000).'"
    "  # also set consumer_timeout = 31536000000 in rabbitmq.conf, so that it survives a restart"
)
#: A number of deliveries, or of ms (11 days), that counts as no limit.
_UNREACHABLE = 10**9
_COLUMNS = ("name", "arguments", "effective_policy_definition")
#: The most queues that a finding about a policy names.
_NAMED = 3
#: The policy keys that can remove jobs, each with its effect.
_DROPPING = {
    "message-ttl": "jobs that wait longer than {} ms are dropped",
    "expires": "the queue and its jobs are deleted after {} ms without use",
    "max-length": "jobs beyond {} messages are dropped or rejected",
    "max-length-bytes": "jobs beyond {} bytes are dropped or rejected",
    "delivery-limit": "jobs that were requeued {} times are dropped",
    "consumer-timeout": "jobs that run longer than {} ms are redelivered while they still run",
}
_WEEK_MS = 7 * 86_400_000
#: The policy keys that win over the arguments of checkpoint queues: the lowest harmless value, and the effect.
_OVERRULING = {
    "message-ttl": (_WEEK_MS, "a checkpoint is dropped {} ms after its last renewal"),
    "expires": (_WEEK_MS, "a checkpoint or start mark is deleted {} ms after its last renewal"),
    "max-length": (1, "checkpoints beyond {} messages are dropped"),
    "max-length-bytes": (2 * CHECKPOINT_BYTES, "checkpoints beyond {} bytes are dropped"),
}


def check(snapshot: DoctorSnapshot) -> Iterator[Finding]:
    """Yield the findings."""
    server = snapshot.diagnostics.rabbitmq
    if server is None:
        return
    alarms = [server.alarm] if server.alarm is not None else []
    alarms += server.management.alarms if server.management is not None else []
    if alarms:
        yield Finding(
            name="alarm",
            severity="problem",
            what=f"The server is blocking producers: {'; '.join(alarms)}.",
            why="enqueue waits, then raises BrokerBusy. Workers continue with the jobs in their queues.",
            mend="give the server more memory or disk space",
        )
    yield from _version(server)
    if server.management is not None:
        policies, checkpoints = server.management.policies, f"{server.prefix}dibs.checkpoint.*"
        yield from _policies([each for each in policies if each.queue != checkpoints], server)
        yield from _checkpoint_policies([each for each in policies if each.queue == checkpoints], server)
        yield from _limits(server, server.management.limits)


def _version(server: RabbitDiagnostics) -> Iterator[Finding]:
    major, minor = (int(part) for part in re.findall(r"\d+", server.version + ".0.0")[:2])
    if (major, minor) < _OLDEST:
        yield Finding(
            name="server-too-old",
            severity="problem",
            what=f"The server is RabbitMQ {server.version}.",
            why="dibs is tested with 3.10 and later.",
            mend="upgrade the server",
        )
    elif (major, minor) < _OWN_LIMIT:
        yield Finding(
            name="consumer-timeout",
            severity="note",
            what=f"RabbitMQ {server.version} redelivers jobs that run longer than its consumer_timeout (30 minutes "
            "by default). Clients cannot read this setting.",
            why="Workers renew their hold on a long job every 20 minutes, which needs permission to declare and "
            "write to dibs.lease.*. With a shorter timeout, one job per worker runs twice.",
            mend="upgrade to RabbitMQ 3.12 or later; until then, keep consumer_timeout above 22 minutes",
        )


def _limits(server: RabbitDiagnostics, limits: Mapping[str, int]) -> Iterator[Finding]:
    """Report consumer timeouts that expire before workers renew their deliveries."""
    for queue, limit in sorted(limits.items()):
        if limit < _RENEWED:
            yield Finding(
                name="consumer-timeout",
                severity="warning",
                what=f"The server redelivers jobs of queue {queue!r} that run longer than {limit / 1000:g} s "
                "(consumer_timeout).",
                why="Workers renew their hold on a job every 20 minutes until they hit this timeout, so one job per "
                "worker runs twice.",
                mend=f"{_RAISE_LIMIT}; if a policy or a queue argument sets it, remove it there: "
                + shell("rabbitmqctl", "list_queues", "-p", server.virtual_host, *_COLUMNS),
            )


def _lifts_limit(key: str, value: str | int, server: RabbitDiagnostics) -> bool:
    """Tell whether a policy sets a limit so high that it protects jobs, as the guide recommends."""
    if key not in {"delivery-limit", "consumer-timeout"} or not isinstance(value, int):
        return False
    return value >= _UNREACHABLE or (value < 0 and not server.version.startswith("3."))


def _policies(policies: Sequence[PolicyDiagnostics], server: RabbitDiagnostics) -> Iterator[Finding]:
    """Report each policy once, because a policy for all queues matches dozens of dibs' own."""
    harmed: dict[tuple[bool, str, str], list[str]] = {}
    own = f"{server.prefix}dibs."
    for policy in sorted(policies, key=lambda policy: policy.queue.startswith(own)):  # the user's queues first
        harm = [
            _DROPPING[key].format(value)
            for key, value in policy.definition.items()
            if key in _DROPPING and not _lifts_limit(key, value, server)
        ]
        if harm:
            harmed.setdefault((policy.is_operators, policy.name, "; ".join(harm)), []).append(policy.queue)
    for (is_operators, name, harms), queues in harmed.items():
        more = f" and {len(queues) - _NAMED} more" if len(queues) > _NAMED else ""
        yield Finding(
            name="dropping-policy",
            severity="problem",
            what=f"Policy {name!r} applies to {', '.join(queues[:_NAMED])}{more}: {harms}.",
            why="Dropped jobs are lost, and the server notifies neither workers nor producers.",
            mend=_clear(server, name, is_operators=is_operators),
        )


def _checkpoint_policies(policies: Sequence[PolicyDiagnostics], server: RabbitDiagnostics) -> Iterator[Finding]:
    """Report the limits that win over the arguments of checkpoint queues and start marks."""
    for policy in policies:
        harm = [
            f"{effect.format(value)} ({key})"
            for key, (harmless, effect) in _OVERRULING.items()
            if isinstance(value := policy.definition.get(key), int) and value < harmless
        ]
        if harm:
            marks = ' A job with on_crash="bury" runs again if its start mark is gone.'
            yield Finding(
                name="dropping-policy",
                severity="warning",
                what=f"Policy {policy.name!r} matches {policy.queue}: {'; '.join(harm)}.",
                why="A job whose worker is killed repeats its whole run if its checkpoint is gone."
                + (marks if "expires" in policy.definition else ""),
                mend=_clear(server, policy.name, is_operators=policy.is_operators),
            )


def _clear(server: RabbitDiagnostics, name: str, *, is_operators: bool) -> str:
    command = "clear_operator_policy" if is_operators else "clear_policy"
    advice = "  # or change its pattern to exclude these queues"
    return shell("rabbitmqctl", command, "-p", server.virtual_host, name) + advice
