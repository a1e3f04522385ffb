"""`dibs limits`, and the reason why a job waits."""

from contextlib import closing

import pytest

from tests.conformance.gated import API, Shop, work
from tests.support.limited_jobs import block
from tests.support.waiting import until
from tests.support.worlds import open_app


@pytest.fixture
def shop(shell):
    with closing(shell.open()) as app, closing(Shop(app)) as made:
        yield made


def test_a_waiting_job_names_its_holder_and_starts_when_the_limit_is_raised(shell, shared_world):
    def number():
        limits = shell.ok("limits", "--json").json()["limits"]
        return [(limit["allowed"], limit["declared"], limit["is_set_by_hand"]) for limit in limits]

    with open_app(shared_world, shell) as app, closing(Shop(app)) as shop:
        holder, waiter = block(shop, shop.limited, "acme")

        reason = f'limit api (key="acme"): 1 of 1 running\n    held by {holder.id}\n'
        until(lambda: reason in shell.dibs("job", waiter.id).out)
        until(lambda: f'api key="acme" 1 1 {holder.id}' in " ".join(shell.dibs("limits").out.split()))

        assert shell.ok("limits", "set", "api", "--running", "5").out.startswith("set api to 5")
        shop.start(waiter)
        until(lambda: number() == [(5, 1, True)])

        assert shell.ok("limits", "reset", "api").out == "reset api\n"
        until(lambda: number() == [(1, 1, False)])


def test_the_id_of_a_merged_call_shows_the_job_that_waits(shell, shared_world):
    with open_app(shared_world, shell) as app, closing(Shop(app)) as shop:
        holder, waiter = block(shop, shop.both, 7, "acme")
        call = shop.both.enqueue(7, "acme")
        shop.has_merged(call, waiter)
        shown = {}

        until(lambda: shown.update(shell.ok("job", call.id, "--json").json()) or shown["waits_for"])

    assert (shown["id"], shown["status"], shown["due"]) == (waiter.id, "ready", None)
    assert shown["merged_id"] == (None if call.id == waiter.id else call.id)
    assert [(each["kind"], each["label"], each["holders"]) for each in shown["waits_for"]] == [
        ("unique", "key=7", [holder.id]),
        ("limit", 'note="acme"', [holder.id]),
    ]


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_jobs_that_no_worker_has_read_do_not_count_as_none(shell, shared_world):
    with open_app(shared_world, shell) as app:
        app.task(name="limited", limit=API)(work).enqueue(7)
        outputs = []

        until(lambda: outputs.append(shell.dibs("limits").out) or "No worker has read" in outputs[-1])

    assert "no limits" not in outputs[-1]


def test_private_keys_and_control_characters_are_not_printed(shell, shop):
    _, private = block(shop, shop.app.task(name="secret", private=True, limit=API.by("key"))(work), "swordfish")
    _, odd = block(shop, shop.unique, "\x9b2J")

    text = "".join(shell.ok(*words).out for words in (["limits"], ["job", private.id], ["job", odd.id]))

    assert "limit api (private)" in text
    assert "\x9b" not in text
    assert "swordfish" not in text + shell.ok("limits", "--json").out


def test_an_invalid_change_stores_nothing(shell, shop):
    shop.unique.enqueue(7)

    assert "pause their queue" in shell.refused("limits", "set", "api", "--running", "0")
    assert "Invalid limit name" in shell.refused("limits", "set", " ", "--running", "1")
    assert "not a limit" in shell.refused("limits", "set", "unique", "--running", "2")
    assert shell.ok("limits", "reset", "api").out == "api was not set by hand\n"
    assert shop.app.broker.gate.overrides() == {}


def test_a_typo_gets_a_suggestion_and_the_command_that_undoes_it(shell, shop):
    shop.consume(api=1)

    ran = shell.ok("limits", "--url", shop.app.url, "set", " apii ", "--running", "2", DIBS_URL="sqlite:///other.db")

    assert "Did you mean 'api'?" in ran.err
    assert shell.paste(ran.err.partition("run: ")[2]) == "reset apii\n"


def test_the_limits_of_the_app_are_listed_without_jobs_or_workers(shell):
    code = "from dibs import Dibs, Limit\napp = Dibs()\n@app.task(limit=Limit('api', running=3))\ndef call(): ..."
    (shell.directory / "shop.py").write_text(code)
    shell.make_empty()

    assert "no limits" in shell.ok("limits").out
    assert "api limit 3 0 0 0 0 - in code" in " ".join(shell.ok("limits", "--app", "shop:app").out.split())
