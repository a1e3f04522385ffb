"""The architecture, held by the import statements: a file of src/dibs imports from its own layer or below.

Lazy imports count like all others.
"""

import ast
import re
from collections.abc import Iterable
from graphlib import CycleError, TopologicalSorter
from pathlib import Path

from tests.support.source_imports import FILES, MODULES, SOURCE, Import, all_imports, belongs_to

#: The layer of each module, or of everything in a package. The longest name that fits counts.
#: The other modules of the package root are in layer 0.
LAYERS = {
    "dibs.system": -1,
    "dibs.model": 0,
    "dibs.text": 0,
    "dibs.process": 0,
    "dibs.schedules": 0,
    "dibs.values": 1,
    "dibs.functions": 1,
    "dibs.secret": 1,
    "dibs.stream": 1,
    "dibs.ledger": 1,
    "dibs.brokers.tables": 1,
    "dibs.brokers.sql": 1,
    "dibs.brokers.flows": 1,
    "dibs.brokers.batches": 1,
    "dibs.brokers.contract": 1,
    "dibs.brokers.faults": 1,
    "dibs.brokers.schedules": 1,
    "dibs.brokers.reconciling": 1,
    "dibs.brokers.gate": 1,
    "dibs.brokers.rates": 1,
    "dibs.brokers.placeholders": 1,
    "dibs.brokers.move_contract": 1,
    "dibs.brokers.memory": 2,
    "dibs.brokers.postgres": 2,
    "dibs.brokers.sqlite": 2,
    "dibs.brokers.rabbitmq": 2,
    "dibs.brokers": 3,
    "dibs.client": 4,
    "dibs.job": 5,
    "dibs.flows": 5,
    "dibs.task": 5,
    "dibs.operations": 6,
    "dibs.control": 6,
    "dibs.metrics": 6,
    "dibs.execution": 7,
    "dibs.embedded": 7,
    "dibs.app": 8,
    "dibs.steps": 8,
    "dibs.otel": 9,
    "dibs.sentry": 9,
    "dibs.worker": 9,
    "dibs.testing": 9,
    "dibs.pytest_plugin": 10,
    "dibs.dashboard": 10,
    "dibs.tools": 10,
    "dibs.cli": 11,
    "dibs.__main__": 11,
    "dibs": 11,
    "dibs.django": 12,
}
#: These count as one package with `model/`. They are built from its values, and its checks use them.
VALUES = {"dibs.errors", "dibs.outcome", "dibs.text"}
#: Packages whose folders sort files by subject or by system, not by layer. Their modules still form no cycle.
INTERLEAVED = {
    "dibs.system",
    "dibs.model",
    "dibs.brokers.sql",
    "dibs.brokers.rabbitmq.gate",
    "dibs.worker.supervisor",
}
#: The layers of the RabbitMQ broker, lowest first.
RABBITMQ_LAYERS = ("url_options", "amqp", "ledger", "queues", "gate", "schedules", "admin", "broker")
#: Who may import what comes from outside. What is not named here nobody imports.
DRIVERS = {
    "opentelemetry": ("dibs.otel",),
    "sentry_sdk": ("dibs.sentry",),
    **dict.fromkeys(
        ("pydantic", "pydantic_core"),
        ("dibs.model.value_schema", "dibs.model.serialization.pydantic_values"),
    ),
    "cryptography": ("dibs.model.keyring",),
    "pytest": ("dibs.pytest_plugin",),
    "sqlalchemy": ("dibs.brokers.sqlite.caller_transaction", "dibs.testing.sqlalchemy_blocks"),
    **dict.fromkeys(("django", "django_tasks", "asgiref"), ("dibs.django",)),
    "psycopg": ("dibs.brokers.postgres",),
    "psutil": ("dibs.system",),
    "pika": ("dibs.brokers.rabbitmq",),
    **dict.fromkeys(("starlette", "uvicorn", "jinja2", "markupsafe"), ("dibs.dashboard",)),
    # RabbitMQ's ledger is read through an index, which is an SQLite file. Its gate spools large jobs to one.
    "sqlite3": (
        "dibs.brokers.sqlite",
        "dibs.brokers.rabbitmq.ledger",
        "dibs.brokers.rabbitmq.gate",
        "dibs.brokers.memory",
        "dibs.brokers.placeholders",
        "dibs.testing.transactions",
    ),
}
#: What every file may import besides the standard library.
EVERYWHERE = {"msgspec"}
#: Names that say nothing about what is inside.
NAMELESS = {"utils", "util", "common", "helpers", "helper", "manager", "base", "misc"}


def inner_imports() -> list[Import]:
    return [found for found in all_imports() if found.imported.partition(".")[0] == "dibs"]


def place_of(module: str) -> str:
    """Return the entry of LAYERS that a module falls under; its own package does not count for what is inside."""
    fitting = [place for place in LAYERS if belongs_to(module, place) and (place != "dibs" or module == "dibs")]
    return max(fitting, key=len, default=module)


def layer_of(module: str) -> int:
    return LAYERS.get(place_of(module), 0)


def test_every_package_belongs_to_a_layer() -> None:
    places = {place_of(module) for module in MODULES if module.count(".") > 1}

    assert places <= LAYERS.keys()


def test_imports_go_down() -> None:
    wrong = [found for found in inner_imports() if layer_of(found.importer) < layer_of(found.imported)]

    assert not wrong, "\n".join(map(str, wrong))


def test_brokers_do_not_know_each_other() -> None:
    wrong = [
        found
        for found in inner_imports()
        if layer_of(found.importer) == layer_of(found.imported) == 2
        and place_of(found.importer) != place_of(found.imported)
        # The memory engine is SQLite too, and runs the same statements.
        and not (
            place_of(found.importer) == "dibs.brokers.memory"
            and found.imported in ("dibs.brokers.sqlite.tables.job_table", "dibs.brokers.sqlite.fast_path")
        )
    ]

    assert not wrong, "\n".join(map(str, wrong))


def test_the_supervisor_and_the_executor_do_not_import_each_other() -> None:
    supervisor, executor = "dibs.worker.supervisor", "dibs.worker.executor"
    #: What each may not import. The modules that they share import neither, except the two entry points.
    sides = {
        supervisor: executor,
        "dibs.worker.embedded": executor,
        executor: supervisor,
        "dibs.worker.main": supervisor,
    }

    def is_wrong(found):
        own = [other for side, other in sides.items() if belongs_to(found.importer, side)]
        return any(belongs_to(found.imported, other) for other in own or (supervisor, executor))

    inside = [found for found in inner_imports() if belongs_to(found.importer, "dibs.worker")]

    assert [str(found) for found in inside if is_wrong(found)] == []


def test_imports_go_down_inside_the_rabbitmq_broker() -> None:
    layers = {
        module: RABBITMQ_LAYERS.index(module.split(".")[3])
        for module in MODULES
        if module.startswith("dibs.brokers.rabbitmq.")
    } | {"dibs.brokers.rabbitmq": len(RABBITMQ_LAYERS)}
    inside = [found for found in inner_imports() if found.importer in layers and found.imported in layers]

    assert [str(found) for found in inside if layers[found.importer] < layers[found.imported]] == []


def test_the_amqp_layer_knows_no_jobs() -> None:
    jobs = ("dibs.model.message", "dibs.outcome", "dibs.ledger", "dibs.brokers.contract")
    inside = [found for found in inner_imports() if belongs_to(found.importer, "dibs.brokers.rabbitmq.amqp")]

    assert [str(found) for found in inside if found.imported.startswith(jobs)] == []


def test_one_module_uses_the_private_parts_of_pika() -> None:
    private = re.compile(r"(?m)^(?!.*asyncio\._).*SLF001|pika\.(adapters|heartbeat)")
    files = (SOURCE / "dibs/brokers/rabbitmq").rglob("*.py")

    assert [path.name for path in files if private.search(path.read_text())] == ["connection.py"]


def find_cycle(edges: Iterable[tuple[str, str]]) -> list[str]:
    """Return a cycle in which each name imports the next, or an empty list."""
    sorter = TopologicalSorter[str]()
    for importer, imported in edges:
        sorter.add(imported, importer)
    try:
        sorter.prepare()
    except CycleError as error:
        return error.args[1]
    return []


def neighbours(found: Import) -> tuple[str, str] | None:
    """Return the two files or packages of one folder that an import connects, if it connects any."""
    importer, imported = found.importer.split("."), found.imported.split(".")
    for depth in range(1, min(len(importer), len(imported)) + 1):
        if importer[:depth] != imported[:depth]:
            return ".".join(importer[:depth]), ".".join(imported[:depth])
    return None


def test_no_modules_form_a_cycle() -> None:
    # A package's __init__ runs before its modules and imports them: that is no cycle of theirs.
    imports = [found for found in inner_imports() if not belongs_to(found.importer, found.imported)]

    assert find_cycle((found.importer, found.imported) for found in imports) == []


def test_no_packages_form_a_cycle() -> None:
    pairs = filter(None, map(neighbours, inner_imports()))
    edges = [
        tuple("dibs.model" if name in VALUES else name for name in pair)
        for pair in pairs
        if pair[0].rpartition(".")[0] not in INTERLEAVED
    ]

    assert find_cycle((importer, imported) for importer, imported in edges if importer != imported) == []


def test_a_driver_is_imported_by_its_broker_alone() -> None:
    wrong = [
        found
        for found in all_imports()
        for driver, homes in DRIVERS.items()
        if belongs_to(found.imported, driver) and not any(belongs_to(found.importer, home) for home in homes)
    ]

    assert not wrong, "\n".join(map(str, wrong))


def test_nothing_else_comes_from_outside() -> None:
    import sys

    known = sys.stdlib_module_names | EVERYWHERE | DRIVERS.keys() | {"dibs"}
    wrong = [found for found in all_imports() if found.imported.partition(".")[0] not in known]

    assert not wrong, "\n".join(map(str, wrong))


def test_no_package_imports_a_name_that_one_of_its_modules_would_replace() -> None:
    imported = {
        f"{package}.{alias.asname or alias.name}"
        for package, path in MODULES.items()
        if path.name == "__init__.py"
        for node in ast.parse(path.read_text()).body
        if isinstance(node, ast.Import | ast.ImportFrom) and getattr(node, "module", None) != package
        for alias in node.names
    }

    assert imported & MODULES.keys() == set()


def test_the_name_of_a_file_says_what_is_inside() -> None:
    assert [path for path in FILES if path.stem in NAMELESS] == []


def test_no_file_imports_a_test_file() -> None:
    statement = re.compile(r"(?m)^ *(from|import) tests[\w.]*(\.| import )test_")
    files = (SOURCE.parent / "tests").rglob("*.py")

    assert [path for path in files if statement.search(path.read_text())] == []


def paths_in(page: Path) -> set[str]:
    return set(re.findall(r"`([\w/]+(?:/|\.(?:py|sql|html|txt)))`", page.read_text()))


def test_the_architecture_page_names_every_package_and_only_existing_files() -> None:
    architecture, beside_code = SOURCE.parent / "ARCHITECTURE.md", sorted(SOURCE.rglob("*.md"))
    brokers = ("", "postgres", "rabbitmq", "sql", "sqlite")
    roots = [SOURCE / "dibs", *(SOURCE / "dibs/brokers" / name for name in brokers)]
    packages = {f"{path.parent.name}/" for root in roots for path in root.glob("*/__init__.py")}
    named = {page: paths_in(page) for page in (architecture, *beside_code)}
    all_named = set().union(*named.values())

    def exists(name: str, page: Path) -> bool:
        folders = [folder for folder in page.parents if folder.is_relative_to(SOURCE.parent)]
        return any((root / name).exists() for root in (*folders, *roots))

    assert {f"{path.parent.name}/" for path in SOURCE.glob("dibs/*/__init__.py")} - named[architecture] == set()
    assert {package for package in packages if not {package, f"brokers/{package}"} & all_named} == set()
    assert [(page, name) for page, names in named.items() for name in names if not exists(name, page)] == []


def test_the_architecture_page_links_to_every_page_beside_the_code() -> None:
    text = (SOURCE.parent / "ARCHITECTURE.md").read_text()
    pages = [page.relative_to(SOURCE.parent).as_posix() for page in SOURCE.rglob("*.md")]

    assert pages
    assert [page for page in pages if f"]({page})" not in text] == []
