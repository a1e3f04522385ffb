"""An older worker, whose code still has a `str` parameter, meets a job with a `Secret`."""

import pytest

from tests.compat.versions import Version
from tests.support.secret_keys import OLD

APP = """
import sys
import dibs
app = dibs.Dibs(namespace={!r})
IS_NEW = hasattr(dibs, "Secret")

@app.task(name="login")
def login(password: dibs.Secret[str] if IS_NEW else str) -> str:
    return password.value

if __name__ == "__main__" and sys.argv[1] == "enqueue":
    print(login.enqueue(dibs.Secret("new") if IS_NEW else "old").id)
elif __name__ == "__main__":
    try:
        print(app.job(sys.argv[1]).result(60))
    except dibs.JobFailed as error:
        print(error.reason)
"""


@pytest.mark.parametrize("release", ["0.4.0"])
@pytest.mark.parametrize("shared_world", ["sqlite", "postgres", "rabbitmq"], indirect=True)
def test_an_older_version_carries_a_token_unchanged(shared_world, tmp_path, release):
    (tmp_path / "logins.py").write_text(APP.format(getattr(shared_world, "namespace", "")))
    variables = {"DIBS_URL": shared_world.url, "PYTHONPATH": str(tmp_path), "DIBS_SECRET_KEYS": OLD}
    old, new = (Version(name, tmp_path, variables, release) for name in ("old", "new"))
    encrypted = new.python("-m", "logins", "enqueue").strip()
    with old.worker("logins:app"):
        assert old.python("-m", "logins", encrypted).strip() == "bad-arguments"

    old.dibs("dead", "replay", encrypted, "--app", "logins:app")
    plain = old.python("-m", "logins", "enqueue").strip()

    with new.worker("logins:app", "-c", "1"):
        assert [new.python("-m", "logins", job).strip() for job in (plain, encrypted)] == ["old", "new"]
