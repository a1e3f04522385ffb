"""The import statements of `src/dibs`, read without running them."""

import ast
import functools
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

SOURCE = Path(__file__).parents[2] / "src"
FILES = sorted(SOURCE.rglob("*.py"))
#: The packages that only an extra installs.
EXTRAS = ("django", "jinja2", "opentelemetry", "pika", "psycopg", "sentry_sdk", "sqlalchemy", "starlette", "uvicorn")


class Import(NamedTuple):
    """One import, as a module's full name."""

    importer: str
    imported: str
    line: int

    def __str__(self) -> str:
        return f"{self.importer}, line {self.line}: imports {self.imported}"


def module_name(path: Path) -> str:
    parts = path.relative_to(SOURCE).with_suffix("").parts
    return ".".join(parts[:-1] if parts[-1] == "__init__" else parts)


MODULES = {module_name(path): path for path in FILES}


def imports_of(module: str, path: Path) -> Iterator[Import]:
    """Yield every import of a file, the lazy ones too."""
    for node in _statements_in(ast.parse(path.read_text())):
        match node:
            case ast.Import(names=names):
                found = [alias.name for alias in names]
            case ast.ImportFrom(module=source, names=names, level=0):
                # `from dibs import app` imports a module; `from dibs.app import Dibs` a name in it
                full = [f"{source}.{alias.name}" for alias in names]
                found = [name if name in MODULES else source or "" for name in full]
            case ast.ImportFrom():
                raise AssertionError(f"{module}, line {node.lineno}: a relative import")
            case _:
                continue
        for imported in found:
            yield Import(module, imported, node.lineno)


def _statements_in(node):
    """Yield the statements at any depth. `ast.walk` would spend most of its time in expressions."""
    for field in ("body", "handlers", "orelse", "finalbody", "cases"):
        for child in getattr(node, field, ()):
            yield child
            yield from _statements_in(child)


@functools.cache
def all_imports() -> list[Import]:
    return [found for name, path in MODULES.items() for found in imports_of(name, path)]


def belongs_to(module: str, package: str) -> bool:
    return module == package or module.startswith(f"{package}.")
