"""The files in `dist`, as they would be published. `make test-package` builds them, and provides twine and uv."""

import re
import subprocess
import tarfile
import zipfile

import pytest

from dibs.version import VERSION
from tests.docs.reader import FIRST_JOB, ROOT
from tests.support.environments import create_environment, shell
from tools.dist import describe, tracked_files

WHEEL = ROOT / "dist" / f"dibs-{VERSION}-py3-none-any.whl"
SDIST = ROOT / "dist" / f"dibs-{VERSION}.tar.gz"
INFO = f"dibs-{VERSION}.dist-info"
INSTALLERS = {
    "pip": "pip install --no-compile",
    "uv": "uv pip install --offline --no-cache --no-build-isolation",
}


def test_twine_accepts_both_distributions():
    checked = subprocess.run(
        ["twine", "check", "--strict", WHEEL, SDIST], capture_output=True, text=True, check=False
    )

    assert checked.returncode == 0, checked.stdout + checked.stderr


def test_the_wheel_has_only_the_package_the_text_of_the_manual_and_its_metadata():
    package = {name.removeprefix("src/") for name in tracked_files() if re.fullmatch(r"src/.*(?<!\.md)", name)}
    text = [name for name in tracked_files() if re.fullmatch(r"docs/(.*\.md|grafana/.*|prometheus/.*)", name)]
    manual = {name.replace("docs", "dibs/.agents/skills/dibs", 1) for name in text}
    metadata = {f"{INFO}/{name}" for name in ("METADATA", "RECORD", "WHEEL", "entry_points.txt", "licenses/LICENSE")}

    with zipfile.ZipFile(WHEEL) as wheel:
        names = set(wheel.namelist())

    assert names == package | manual | metadata
    assert {"dibs/py.typed", "dibs/brokers/tables/schema.sql", "dibs/dashboard/static/dibs.css"} <= names


def test_the_source_distribution_has_the_repository_without_its_hidden_files():
    visible = {name for name in tracked_files() if not name.startswith(".")}

    with tarfile.open(SDIST) as sdist:
        names = {name.partition("/")[2] for name in sdist.getnames()}

    assert names == visible | {"PKG-INFO", ".gitignore"}  # hatchling reads .gitignore when it builds the wheel


def test_the_description_has_no_relative_link():
    with zipfile.ZipFile(WHEEL) as wheel:
        description = wheel.read(f"{INFO}/METADATA").decode().partition("\n\n")[2]

    assert description.startswith("# dibs\n")
    assert re.findall(r"\]\((?!https://|#).*?\)", re.sub(r"(?s)```.*?```", "", description)) == []


def test_links_and_pictures_lead_to_the_tag_or_become_text():
    kept = "[site](https://example.org/a) [below](#speed) `a[0](b)`\n```python\nc[0](d)\n```\n"
    readme = f"{kept}[`the` manual](docs/index.md#start) ![A page](docs/a.png)"
    url = "https://example.org/dibs"

    assert describe(readme, None) == f"{kept}`the` manual A page"
    assert describe(readme, url) == (
        f"{kept}[`the` manual]({url}/blob/v{VERSION}/docs/index.md#start) ![A page]({url}/raw/v{VERSION}/docs/a.png)"
    )


@pytest.mark.parametrize("installer", INSTALLERS)
@pytest.mark.parametrize("distribution", [WHEEL, SDIST], ids=["wheel", "sdist"])
def test_the_first_job_of_the_readme_runs_after_installing(distribution, installer, tmp_path):
    environment = create_environment(tmp_path / "environment")
    user = shell(tmp_path / "project", environment)
    user.environment["VIRTUAL_ENV"] = str(environment)

    user.run(*INSTALLERS[installer].split(), distribution)

    assert user.follow(FIRST_JOB) == []
    assert (user.directory / "dibs.db").exists()
    assert user.run("dibs", "--version") == f"dibs {VERSION}\n"
    assert user.run("python", "-c", "import dibs; print(dibs.__file__)").startswith(str(environment))
