"""An operator ends waits with `dibs limits resume`, `dibs retry` and `dibs cancel`."""

import re
from contextlib import closing

import pytest

from dibs import Dibs, Limit
from tests.conformance.deploying import Deployments
from tests.conformance.gated import Shop
from tests.support.worlds import open_app


@pytest.fixture
def shop(shell):
    with closing(shell.open()) as app, closing(Shop(app)) as made:
        yield made


def actions(app):
    return [(each.action, each.targets, each.count, each.details) for each in app.control.audit()]


def test_a_retry_behind_a_paused_key_names_the_command_that_starts_it(shared_world, shell):
    with open_app(shared_world, shell) as app, closing(Shop(app)) as shop:
        job, other = shop.limited.enqueue("acme"), shop.limited.enqueue("other")
        shop.start(job, other)
        for each in (job, other):
            shop.fail(each, 3600, pauses_limit=True)
        shop.has("api", delayed=2)
        shop.until(lambda: job.status() == "delayed" and shop.info("api").paused_keys == 2)

        ran = shell.ok("retry", job.id)
        said = shell.paste(re.search(r"1 job stays behind the pause of limit api. To end it: (.*)", ran.err)[1])

        assert (ran.out, said) == ("retried 0\n", "resumed 1 key of api\n")
        assert "Ended the delay of 1 job that a pause still holds." in ran.err
        shop.start(job)
        assert shop.info("api").paused_keys == 1
        assert actions(app) == [("resume-limit", ("api",), None, "1 key"), ("retry", (job.id,), 1, "")]


def test_the_commands_that_leave_a_pause_say_so(shell, shop):
    shop.start(job := shop.limited.enqueue("acme"))
    shop.fail(job, 3600, pauses_limit=True)

    assert shell.ok("retry", "--all", "--json").json() == {"retried": 0, "paused": 1}
    assert "Ended" not in shell.ok("retry", job.id).err
    for words in (["limits"], ["limits", "reset", "api"], ["limits", "resume", "api", "--key", "x"]):
        assert "dibs limits resume api" in shell.ok(*words).err
    for words in (["job", job.id], ["doctor"]):
        assert "dibs limits resume api" in shell.dibs(*words).out
    assert "The key is empty" in shell.refused("limits", "resume", "api", "--key", "")
    assert shell.ok("limits", "resume", "api").out == "resumed 1 key of api\n"
    assert shell.ok("limits", "resume", "api").out == "api has no paused key\n"


def test_retry_says_why_each_named_job_does_not_start(shell, shop):
    shop.start(shop.limited.using(id="running").enqueue(1))
    shop.limited.using(id="blocked").enqueue(1)
    shop.plain.using(id="a=b", delay=3600).enqueue(1)
    shop.plain.using(id="paused", queue="other", delay=3600).enqueue(1)
    shop.app.control.pause("other")

    ran = shell.dibs("retry", "a=b", "running", "blocked", "paused", "missing")

    assert (ran.code, ran.out, shop.app.job("a=b").status()) == (2, "retried 1\n", "ready")
    for text in ("it is running", "dibs limits set api --running N", "dibs resume other", ": missing."):
        assert text in ran.err


def test_cancel_counts_the_matching_jobs_and_the_others_of_their_flows_and_asks(shell, shop):
    tagged = shop.task("shop.tagged", tags="key")
    jobs = [tagged.using(delay=3600).enqueue("acme"), shop.plain.enqueue(tagged.prepare("acme").output)]
    spared = tagged.enqueue("other")

    asked = shell.dibs("cancel", "key=acme", "--task", "tagged")
    ran = shell.ok("cancel", "key=acme", "--task", "tagged", "--yes")

    assert asked.code == 3
    assert "This also cancels 1 other job in a flow.\ndibs: Cancel 2 jobs (1 delayed, 1 ready) at" in asked.err
    assert ran.out == "cancelled 2\n"
    assert [job.status() for job in (*jobs, spared)] == ["cancelled", "cancelled", "ready"]
    assert actions(shop.app) == [("cancel", ("default",), 2, "task shop.tagged, tag key, cancels 1 other job")]
    assert shell.ok("cancel", "key=acme").out == "No unfinished job matches.\n"


def test_an_empty_filter_cancels_nothing(shell, shop):
    job = shop.plain.enqueue(1)

    shell.refused("cancel", "--yes")
    for words in ([""], ["key="], ["--task", ""], ["--from", " "], [job.id]):
        shell.refused("cancel", *words, "--state", "ready", "--yes")

    assert job.status() == "ready"


def test_a_rate_with_a_period_means_that_whatever_the_period_of_the_limit(shell, shop):
    shop.task("rated", limit=Limit("hourly", rate=2, per=3600)).enqueue(1)

    assert shell.ok("limits", "set", "hourly", "--rate", "10/min").out == "set hourly to a rate of 600 per hour\n"
    assert "period of limit 'new' is unknown" in shell.refused("limits", "set", "new", "--rate", "10/min")
    assert shop.app.broker.gate.rate_overrides() == {"hourly": 600}


def test_a_move_is_in_the_audits_of_both_brokers(shell, shop):
    shop.plain.enqueue(1)
    url = f"sqlite:///{shell.directory}/new.db"

    for _ in range(2):
        shell.ok("move", shop.app.url, url, "--yes")

    with closing(Dibs(url)) as target:
        assert actions(shop.app) == [("move", ("default",), 1, f"to {target.broker.location}")]
        assert actions(target) == [("move", ("default",), 1, f"from {shop.app.broker.location}")]


@pytest.mark.parametrize("shared_world", ["rabbitmq"], indirect=True)
def test_a_cancel_by_tag_names_the_jobs_that_may_not_have_got_it_yet(shared_world, shell):
    with open_app(shared_world, shell) as app, closing(Deployments(app)) as shop:
        shop.produce().enqueue("acme")
        shop.produce(tags="key").enqueue("other")
        shop.produce(tags="key").enqueue("acme")
        shop.until(lambda: app.jobs(tags={"key": "acme"}).jobs)

        ran = shell.ok("cancel", "key=acme", "--yes")

        assert "Not selected: 1 queued job of sync without tag key." in ran.err
