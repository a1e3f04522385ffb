"""The entry point of an executor: a child process that imports the app and runs jobs in its slots.

It communicates only with its supervisor, never with the queue that its jobs come from, and dies with the supervisor.
Started as `python -m dibs.worker.main SOCKET PERMITS [template]`, where the first two arguments are descriptors. A
template stops after the import, and each executor that it forks continues from there.
"""

import sys
import traceback

from dibs.errors import DibsError
from dibs.outcome import clip_error
from dibs.system.parent import claim_socket, die_with_parent
from dibs.system.signals import WAKING, accept
from dibs.worker.executor.executor import Executor
from dibs.worker.executor.importing import import_app
from dibs.worker.executor.ipc import SupervisorLink
from dibs.worker.executor.logs.log_setup import mark_default_level
from dibs.worker.executor.pools.thread_pool import serve
from dibs.worker.executor.runs.isolation import Isolation
from dibs.worker.executor.runs.leftovers import Leftovers
from dibs.worker.executor.runs.streams import escape_unprintable, flush_each_line
from dibs.worker.executor.stop_signals import outlast_stop_signals
from dibs.worker.frames import Setup, StartFailed
lazy from dibs.worker.executor.pools.asyncio_pool import serve_on_loop
lazy from dibs.worker.executor.preload.template import TemplateProcess
lazy from dibs.worker.shared_pipe import keep_lines_whole


def main(descriptor: int, permits: int, *, is_template: bool) -> None:
    """Import the app, report that to the supervisor, and run jobs until the supervisor sends `Stop`."""
    die_with_parent()  # so that no job runs on here after another worker has taken it over
    accept(WAKING)
    flush_each_line()
    escape_unprintable()
    outlast_stop_signals()
    link = SupervisorLink(claim_socket(descriptor), permits)
    setup = link.set_up()
    template = None
    if is_template:
        template = TemplateProcess(link)
    executor = _load(link, setup, template)
    if executor.find_async() is not None:
        serve_on_loop(executor)
    else:
        serve(executor)
    if template is not None and template.is_forked:
        template.exit_executor()


def _load(link: SupervisorLink, setup: Setup, template: TemplateProcess | None) -> Executor:
    try:
        if setup.logs_json:
            keep_lines_whole()  # before the app's log handlers take the streams
        isolation = Isolation(setup.slots, link.warn)
        leftovers = Leftovers(link)
        mark_default_level()
        app = import_app(setup, link)
        for task in app.tasks.values():
            task.signature.resolve()
            task.signature.find_bad_annotations()  # cached, so that the executors of a template do not repeat it
        if template is not None:
            template.serve(app)
        return Executor(link, app, setup, isolation, leftovers)
    except DibsError as error:
        link.send(StartFailed(str(error)))
    except BaseException:  # noqa: BLE001 -- any error of the app's module must reach the supervisor
        link.send(StartFailed(clip_error(traceback.format_exc())))
    sys.exit(1)


if __name__ == "__main__":
    main(int(sys.argv[1]), int(sys.argv[2]), is_template=sys.argv[3:] == ["template"])
