"""Install lines work as written, in a new environment outside the checkout and without a package index."""

import re
import shlex
import shutil
import sys
import tomllib
from pathlib import Path

import pytest

from dibs.text.commands import REQUIREMENTS, install_command
from tests.docs.reader import DOCS, FIRST_JOB, MANUAL, PAGES, README, ROOT, Reader, blocks, name_of
from tests.support.environments import create_environment, lend, shell


@pytest.fixture
def environment(tmp_path):
    return create_environment(tmp_path / "an environment")


@pytest.fixture
def clone(tmp_path, environment):
    reader = shell(tmp_path / "dibs", environment)
    shutil.copytree(ROOT / "src", reader.directory / "src", ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copytree(DOCS, reader.directory / "docs", ignore=shutil.ignore_patterns("_build"))
    for name in ("pyproject.toml", "README.md", "LICENSE", ".gitignore"):
        shutil.copy(ROOT / name, reader.directory)
    commit = "git -c user.name=test -c user.email=test@example.org commit --no-gpg-sign -qm test"
    reader.run("sh", "-c", f"git init -q && git add . && {commit}")
    return reader


@pytest.mark.parametrize("way", ["pip wheel", "git+file"])
def test_the_first_example_of_the_readme_runs_after_installing(way, clone, environment, tmp_path):
    [lines] = [block.code for block in blocks((DOCS / "start" / "install.md").read_text()) if way in block.code]
    user = shell(tmp_path / "project", environment)

    clone.run("bash", "-ec", lines)
    shutil.rmtree(clone.directory)

    assert user.follow(FIRST_JOB) == []
    assert (user.directory / "dibs.db").exists()
    assert user.run("python", "-c", "import dibs; print(dibs.__file__)").startswith(str(environment))
    suggested = user.run("dibs", "dashboard", code=2).rpartition(": ")[2]
    for name in ("jinja2", "starlette", "uvicorn"):
        lend(name, environment)
    assert "already satisfied: starlette" in user.run("sh", "-c", suggested)


def test_the_help_of_an_installed_dibs_leads_to_the_whole_manual(clone, environment):
    (clone.directory / "docs" / "_build").mkdir()
    (clone.directory / "docs" / "_build" / "copy.md").touch()
    (clone.directory / ".gitignore").unlink()  # as in an image that copies only some files
    clone.run("pip", "install", "--no-compile", ".")

    index, skill = map(Path, re.findall(r"(/.*\.md)\n", clone.run("dibs", "--help").partition("\nmanual:")[2]))

    [folder] = environment.glob("lib/*/site-packages/dibs/.agents/skills/dibs")
    assert (index, skill) == (folder / "index.md", folder / "SKILL.md")
    assert sorted(folder.parents[2].rglob("*.md")) == [folder / page.relative_to(DOCS) for page in MANUAL]


def test_every_example_of_the_readme_runs_where_its_first_commands_leave_the_reader(clone):
    _, install = [block.code for block in blocks(README) if block.language == "sh"]
    test = " && ".join(re.search(r"Run `(pip install .*?)`, then `(.*?)`", README).groups())
    # The environment is made in advance, with what pip would fetch from an index.
    made = create_environment((clone.directory / re.search(r"python3 -m venv (\S+)", install)[1]).resolve())
    for name in ("pytest", "anyio"):
        lend(name, made)

    *_, folder, path = clone.run("bash", "-ec", f"python3() {{ :; }}\n{install}pwd; echo $PATH").splitlines()
    user = Reader(Path(folder), made / "bin" / "python")
    user.environment = clone.environment | {"PATH": path, "PYTHONPATH": ""}

    assert user.follow(README) == []
    assert "1 passed" in user.run("bash", "-ec", test)
    assert clone.run("git", "status", "--porcelain") == ""


def test_errors_suggest_the_requirements_of_the_extras():
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]

    assert {name: tuple(extras[name]) for name in REQUIREMENTS} == REQUIREMENTS


@pytest.mark.parametrize(
    ("uv", "start"), [("/bin/uv", "uv pip install --python {}"), (None, "pip --python {} install")]
)
def test_an_environment_without_pip_is_named_in_the_command(uv, start, monkeypatch):
    monkeypatch.setitem(sys.modules, "pip", None)
    monkeypatch.setattr(shutil, "which", lambda name: uv)

    assert install_command("rabbitmq").startswith(start.format(shlex.quote(sys.executable)) + " 'pika")


def test_no_install_line_asks_an_index_for_dibs():
    files = [*PAGES, *ROOT.glob("*.md"), *ROOT.glob("src/**/*.py"), *ROOT.glob("examples/**/*.[mp][dy]")]
    by_name = re.compile(r"""(pip install|uv add)( [^`\n#]*)? ['"]?dibs(\[.*?\])?(['"`\n]| [^@])""")

    assert [name_of(file) for file in files if by_name.search(file.read_text())] == []
