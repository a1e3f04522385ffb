"""No module needs a part of Python that this system lacks."""

import importlib
import re
import sys

from tests.platforms.project import IS_WINDOWS, ROOT

#: Modules that run a program, need an optional package or Django's settings, or are chosen by `dibs.system`.
LEFT_OUT = r"__main__|otel|sentry|django|model\.value_schema|system\.(linux|posix|windows)|tools\.chaos"
NEED_A_TERMINAL = r"|system\.terminal|tools\.top"


def test_every_module_can_be_imported():
    source = ROOT / "src" / "dibs"
    names = [".".join(path.relative_to(source).with_suffix("").parts) for path in source.rglob("*.py")]
    left_out = LEFT_OUT + NEED_A_TERMINAL * IS_WINDOWS

    for name in names:
        if not re.match(left_out, name):
            importlib.import_module(f"dibs.{name}".removesuffix(".__init__"))

    assert "dibs.worker.supervisor.supervisor" in sys.modules
