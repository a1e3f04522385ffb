"""Finds the connections that the app's import has left in the template, which forked executors would share.

A connection is closed here only if its library is known to open it again. No library is imported for that.
Objects are recognized by `type`, because `isinstance` would evaluate lazy objects, such as Django's.
"""

import os
import sys
from collections.abc import Iterable
from types import ModuleType
from typing import Any


def find_instances(objects: Iterable[Any], module: str, name: str) -> list[Any]:
    """Return the instances of a class. There are none if its module is not imported."""
    kind = getattr(sys.modules.get(module), name, None)
    return [each for each in objects if issubclass(type(each), kind)] if isinstance(kind, type) else []


def name_objects(objects: list[Any]) -> list[str]:
    """Return a name for each object: a module's variable that holds it, or else its class."""
    names = {id(each): f"{type(each).__module__}.{type(each).__name__}" for each in objects}
    for module_name, module in list(sys.modules.items()) if names else ():
        if type(module) is ModuleType:
            variables = vars(module).copy()
            names |= {id(value): f"{module_name}.{name}" for name, value in variables.items() if id(value) in names}
    return sorted(set(names.values()))


def find_sqlite_files(objects: list[Any]) -> set[str]:
    """Describe the open SQLite connections to files. A fork lacks their locks, and can corrupt a file."""
    found = set[str]()
    for connection in find_instances(objects, "sqlite3", "Connection"):
        sqlite3 = sys.modules["sqlite3"]
        try:
            rows = sqlite3.Cursor(connection).execute("PRAGMA database_list").fetchall()  # without its row factory
        except sqlite3.ProgrammingError:
            continue  # it is closed, or only another thread may use it
        except sqlite3.Error:
            found.add("connection to SQLite")
        else:
            if paths := [os.fsdecode(path) for _, _, path in rows if path]:
                found.add(f"connection to {', '.join(paths)}")
    return found


def find_log_handlers(objects: list[Any]) -> list[tuple[Any, str]]:
    """Return each log handler that connects on demand, with the attribute that holds its socket."""
    found = [(each, "sock") for each in find_instances(objects, "logging.handlers", "SocketHandler")]
    syslogs = find_instances(objects, "logging.handlers", "SysLogHandler")
    # A subclass may connect only once, as for TLS.
    return found + [(each, "socket") for each in syslogs if type(each).__module__ == "logging.handlers"]


def disconnect_log_handlers(handlers: list[tuple[Any, str]]) -> None:
    """Close the sockets of these handlers. On a shared one, the long records of two executors would be mixed."""
    for handler, attribute in handlers:
        connection = getattr(handler, attribute, None)
        if connection is not None and handler.lock and handler.lock.acquire(blocking=False):  # or it is in use
            setattr(handler, attribute, None)
            handler.lock.release()
            connection.close()


def close_django_connections() -> None:
    """Close the databases, pools and caches of Django, which any app may have set up."""
    if (conf := sys.modules.get("django.conf")) is None or not conf.settings.configured:
        return
    if (db := sys.modules.get("django.db")) is not None:
        for connection in db.connections.all(initialized_only=True):
            connection.close()
            if hasattr(connection, "close_pool"):
                connection.close_pool()
    if (cache := sys.modules.get("django.core.cache")) is not None:
        cache.caches.close_all()
