"""The command line of the bench: `python -m bench --help`."""

import argparse
import datetime as dt
import signal
import sys
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import FrameType

from bench.columns import FIGURES, SHOWN
from bench.page import PAGE, around_section, write
from bench.report import text
from bench.results import Results, Unusable, load, place, put_aside, to_json
from bench.rig import ROOT
from bench.runner import Runner
from bench.scenario import FULL, QUICK, Part, Scenario
from bench.scenarios import SCENARIOS
from bench.systems import SYSTEMS
from bench.targets import TARGETS

_EPILOG = """\
Everything that is set up stays below --folder: an environment for each peer, private servers, and results.json.
What jobs write goes to shared memory. Let the machine do nothing else meanwhile.
"""
#: Who takes part in a quick run, if nobody is named.
_SMOKE = "dibs,dibs-rabbitmq,sqlite3,pika-1"
#: The metrics of the page for each of its queues, and those of the targets for the systems that they compare.
_PUBLISHED = {
    *((key, name) for key in FIGURES.values() for name in SYSTEMS if SYSTEMS[name].kind in SHOWN),
    *((target.metric, name) for target in TARGETS for name in (target.system, target.other)),
}
#: Who takes part otherwise.
_QUEUES = [system for system in SYSTEMS.values() if any(system.name == name for _, name in _PUBLISHED)]
_ENDING = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def main(words: Sequence[str] | None = None) -> int:
    """Run the bench; return the exit code."""
    parser = _parser()
    options = parser.parse_args(words)
    results: Results | None = options.results
    if options.docs and (results.is_quick if results else options.quick):
        parser.error("The figures of a quick run mean nothing and have no place in the docs: leave out --docs.")
    if results is None:
        kept = place(options.folder, is_quick=options.quick)
        try:
            runner = _runner(options, load(kept) if options.go_on else None)
        except Unusable as error:
            parser.error(f"{error} Leave out --go-on to measure it all anew.")
        if not options.go_on:
            put_aside(kept)
        _end_in_order()
        try:
            results = runner.run()
        except KeyboardInterrupt:
            found = f"What was found so far is in {kept}; the same with --go-on continues."
            print(f"Cut off. {found if kept.exists() else 'Nothing was measured yet.'}", file=sys.stderr)
            return 130
    if options.docs:
        write(results, options.docs)
    print(to_json(results) if options.json else text(results))
    return 0


def _runner(options: argparse.Namespace, earlier: Results | None) -> Runner:
    systems = options.systems or (_chosen(SYSTEMS, _SMOKE) if options.quick else _QUEUES)
    size = QUICK if options.quick else FULL
    size = replace(size, rounds=options.rounds or size.rounds)
    options.folder.mkdir(parents=True, exist_ok=True)
    runner = Runner(
        systems,
        options.scenarios or [_published(each) for each in SCENARIOS.values()],
        size,
        options.folder.resolve(),
        earlier,
        wanted=None if options.scenarios or options.systems or options.quick else _PUBLISHED,
    )
    _announce(runner.expected_seconds(), len(systems), size.rounds)
    return runner


def _published(scenario: Scenario) -> Scenario:
    """Return a scenario with only the parts that give a figure of the benchmarks page."""
    return _only(scenario, {key for key, _ in _PUBLISHED})


def _only(scenario: Scenario, keys: Collection[str]) -> Scenario:
    """Return a scenario with only the parts that these keys name, such as `drain.slot`."""
    return replace(
        scenario,
        parts=lambda size: tuple(part for part in scenario.parts(size) if _key(scenario, part) in keys),
    )


def _key(scenario: Scenario, part: Part) -> str:
    return f"{scenario.name}.{part.metrics[0].key}"


def _choices() -> dict[str, Scenario]:
    """Return what `--scenarios` can name: each scenario, and each part of the drain."""
    drain = SCENARIOS["drain"]
    keys = [_key(drain, part) for part in drain.parts(FULL)]
    return {**SCENARIOS, **{key: _only(drain, {key}) for key in keys}}


def _end_in_order() -> None:
    """Have a signal to end do what Ctrl-C does, so that no server and no worker is left behind."""
    for number in _ENDING:
        if signal.getsignal(number) is not signal.SIG_IGN:  # as nohup has it
            signal.signal(number, _interrupt)


def _interrupt(_number: int, _frame: FrameType | None) -> None:
    for number in _ENDING:  # a session that is closed sends more than one, and what runs is still to be killed
        signal.signal(number, signal.SIG_IGN)
    raise KeyboardInterrupt


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="python -m bench",
        description="Measure dibs and its peers side by side.",
        epilog=_EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "--systems",
        type=partial(_chosen, SYSTEMS),
        metavar="A,B",
        help=f"these of: {', '.join(SYSTEMS)} (default: all work queues, and the last release of dibs)",
    )
    parser.add_argument(
        "--scenarios",
        type=partial(_chosen, _choices()),
        metavar="A,B",
        help=f"these, in full, of: {', '.join(_choices())} (default: the figures of the benchmarks page)",
    )
    parser.add_argument("--rounds", type=_rounds, metavar="N", help=f"readings of each figure ({FULL.rounds})")
    parser.add_argument(
        "--quick", action="store_true", help="a smoke run of a minute: tiny, once, and without peers unless named"
    )
    parser.add_argument(
        "--go-on",
        action="store_true",
        help="measure only what the last run of the same commit has not, and what failed",
    )
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    parser.add_argument(
        "--docs",
        type=_docs,
        metavar="FOLDER",
        help=f"write {PAGE} there, with picture and raw results; for docs/background, both READMEs too",
    )
    parser.add_argument("--folder", type=Path, default=ROOT / ".bench", help="for all that is set up (.bench)")
    parser.add_argument(
        "--results", type=_results, metavar="FILE", help="run nothing; report what is in this results.json"
    )
    return parser


def _chosen[T](known: Mapping[str, T], names: str) -> list[T]:
    """Return the named ones in the order of all; all, if none is named.

    Raises:
        ArgumentTypeError: one isn't known; the text names those that are.
    """
    wanted = {name for name in names.split(",") if name}
    if unknown := wanted - known.keys():
        raise argparse.ArgumentTypeError(f"No {', '.join(sorted(unknown))}; there are {', '.join(known)}.")
    return [thing for name, thing in known.items() if not wanted or name in wanted]


def _rounds(word: str) -> int:
    if not word.isdecimal() or int(word) < 1:
        raise argparse.ArgumentTypeError(f"{word} is no number of rounds: give 1 or more.")
    return int(word)


def _docs(word: str) -> Path:
    """Return the folder of the docs, if there is a page to write to."""
    try:
        around_section(Path(word) / PAGE)
    except OSError as error:
        raise argparse.ArgumentTypeError(f"{error}: name the folder that has {PAGE}.") from error
    except ValueError as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return Path(word)


def _results(word: str) -> Results:
    try:
        return load(Path(word))
    except Unusable as error:
        raise argparse.ArgumentTypeError(f"{error} Name the results.json of a run.") from error


def _announce(seconds: float, systems: int, rounds: int) -> None:
    until = dt.datetime.now().astimezone() + dt.timedelta(seconds=seconds)
    print(
        f"{systems} systems, {rounds} rounds: about {max(seconds / 60, 1):.0f} minutes, until {until:%H:%M}, "
        "and the time for setting up.",
        file=sys.stderr,
    )


if __name__ == "__main__":
    sys.exit(main())
