"""The rules that keep the SQL broker independent of its engines, and each change of state with one owner."""

import ast
import inspect
import re

import pytest

from dibs.brokers.sql.gate.order_table import OrderTable
from dibs.brokers.sql.gate.rate_table import RateTable
from dibs.brokers.sql.gate.table import GateTable
from dibs.brokers.sql.gate.turn_table import TurnTable
from dibs.brokers.sql.job_table import JobTable
from tests.support.source_imports import MODULES, all_imports, belongs_to

SHARED = ("dibs.brokers.sql", "dibs.brokers.tables")
SOURCES = {name: path.read_text() for name, path in MODULES.items()}
#: The shared code and the engines. RabbitMQ's index has its own copy of the tables.
SQL_BROKER = [name for name in SOURCES if name.startswith("dibs.brokers.") and "rabbitmq" not in name]
#: The methods of `JobTable` that change nothing.
READS = {"is_duplicate", "find_taken", "peek", "find_held", "has_forgettable"}
READS |= {"now", "lock", "try_lock", "lock_flows"}


def is_shared(module):
    return any(belongs_to(module, package) for package in SHARED)


def modules_with(pattern, names):
    return {name for name in names if re.search(pattern, SOURCES[name])}


def test_the_shared_code_imports_no_driver_no_engine_and_no_system_calls():
    engines = ("dibs.brokers.sqlite", "dibs.brokers.memory", "dibs.brokers.rabbitmq")
    forbidden = ("sqlite3", "psycopg", "pika", "dibs.system", "dibs.brokers.schemes", *engines)
    imports = [found for found in all_imports() if is_shared(found.importer)]

    assert imports
    assert [str(found) for found in imports if any(belongs_to(found.imported, name) for name in forbidden)] == []


def test_the_shared_code_never_asks_which_engine_it_has():
    probes = r"\b(isinstance|hasattr|getattr|type)\((self\._?)?(engine|session|connection|jobs)\b"
    facts = r"capabilities\.(?!server\)|body_bytes\b)\w+|\.scheme\b|\.location(\.| [=!]=| in )"

    assert modules_with(f"{probes}|{facts}", filter(is_shared, SOURCES)) == set()


def test_only_the_job_table_and_the_gate_have_statements_that_change_jobs():
    changes = r"""(INSERT INTO|UPDATE|DELETE FROM) dibs_jobs\b|insert_into\("dibs_jobs"|\{_INSERT_FAST\}"""

    assert modules_with(changes, SQL_BROKER) == {
        "dibs.brokers.sqlite.tables.job_table",
        "dibs.brokers.sqlite.tables.gate_table",
        "dibs.brokers.sqlite.fast_path",  # the job table's insert, which a producer loads alone
        "dibs.brokers.tables.pruning",  # deletes jobs that have already ended
        "dibs.brokers.tables.ledger.letter_groups",  # labels dead letters
        "dibs.brokers.sqlite.storage.migration",
    }


@pytest.mark.parametrize("protocol", [JobTable, GateTable, OrderTable, RateTable, TurnTable])
def test_an_engine_inherits_no_statement_and_cannot_forget_a_method(protocol):
    methods = {name for name, member in vars(protocol).items() if inspect.isfunction(member) and name[0] != "_"}

    # `reschedule` runs the engine's own statements, and the other two have none.
    shared = {"now", "reschedule"} if protocol is JobTable else set()
    assert methods - protocol.__abstractmethods__ == shared
    with pytest.raises(TypeError, match="abstract"):
        type("Forgetful", (protocol,), {})()


def test_only_the_transitions_change_jobs_and_report_their_ends():
    writes = {name for name, _ in inspect.getmembers(JobTable, inspect.isfunction)} - READS
    calls = rf"\b(_?jobs|JOBS)\.({'|'.join(writes)})\(|\b(parking\.(park|admit\w*)|gate\.hold|end_events\.handle)\("

    assert modules_with(calls, SQL_BROKER) == {
        "dibs.brokers.sql.transitions",
        "dibs.brokers.sql.flows.transitions",
        "dibs.brokers.sql.reconciling.revisions",
        "dibs.brokers.sqlite.consumer.fast_path",  # only jobs whose claim or end has no consequence
        "dibs.brokers.sqlite.storage.migration",  # parks the jobs that older releases have not
    }


def test_the_contract_has_one_implementation_for_sql_and_one_for_rabbitmq():
    marks = {"each_dead", "declare_limits", "ready_since", "blockers", "let_go"}
    modules = {
        name
        for name, source in SOURCES.items()
        if name.startswith("dibs.brokers.")
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.ClassDef) and "Protocol" not in map(ast.unparse, node.bases)
        if marks & {getattr(member, "name", None) for member in node.body}
    }

    passes_on = "dibs.brokers.postgres.consumer.consumer"  # to the shared consumer, on its thread
    assert {name.split(".")[2] for name in modules - {passes_on}} == {"sql", "rabbitmq"}
