"""The table of commands. `dibs --help` prints it, and imports none of them.

Each command is the module of its name in this package. Its help is `DESCRIPTION` and an optional `EPILOG`, and
`configure(parser)` adds its options. `run(options)` runs it, unless `configure` sets another `run`, as for a verb.
A command imports no other command, except that `resume` shares the code of `pause`.
"""

#: The summary of each command, by purpose, in the order of the help.
GROUPS = {
    "Run and enqueue": {
        "worker": "run a worker",
        "send": "publish raw messages",
        "enqueue": "enqueue a job",
    },
    "Monitor": {
        "status": "print a one-line health summary",
        "top": "watch queues, workers and failures live",
        "dashboard": "serve the web dashboard",
        "queues": "list queues with their job counts",
        "workers": "list running workers",
        "tasks": "show run times and failures by task",
        "errors": "show what is failing, in groups",
    },
    "Inspect jobs": {
        "jobs": "list and search jobs, newest first",
        "job": "show one job with its history",
        "flows": "list flows, or show one as a tree",
        "stack": "show the Python stack of a running job",
        "result": "print a job's result",
    },
    "Operate": {
        "cancel": "cancel queued or running jobs",
        "pause": "pause queues or a task",
        "resume": "resume paused queues or a task",
        "retry": "start waiting retries or delayed jobs now",
        "dead": "list, replay or drop dead letters",
        "purge": "delete the queued jobs of a queue",
        "schedules": "list, pause, run or remove schedules",
        "limits": "show or change limits and unique keys",
        "audit": "list who paused, replayed or changed what",
    },
    "Maintain a broker": {
        "doctor": "find problems and suggest fixes",
        "migrate": "bring the stored data up to this version",
        "schema": "print the SQL for PostgreSQL's schema",
        "move": "move jobs to another broker",
    },
    "Try dibs": {
        "demo": "watch three workers share jobs while one is killed",
        "chaos": "kill processes at random and check that no job is lost",
    },
}
COMMANDS = {name: summary for group in GROUPS.values() for name, summary in group.items()}


def list_commands() -> str:
    """Return the table as text for the help."""
    width = max(map(len, COMMANDS))
    return "\n".join(
        "\n".join([title, *(f"  {name:{width}}  {summary}" for name, summary in group.items())])
        for title, group in GROUPS.items()
    )
