"""A tuple in `limit=`: what is refused, and how headers, flows and other producers give a job all its limits."""

import pytest

from dibs import Dibs, Header, Limit, Unique
from dibs.errors import BadArguments, BadOption
from dibs.model.keys import KEYS, read_keys

REQUESTS = Limit("requests", rate=1)
TOKENS = Limit("tokens", rate=600, per=60)
ONE = Limit("one", running=1)
COVERING = Limit("covering", running=1, covers_children=True)


@pytest.fixture
def starts():
    return []


@pytest.fixture
def declare(sandbox, app, starts):
    """Declare a task that notes the second of each start."""
    began = sandbox.now

    def work(size=1):
        starts.append(round((sandbox.now - began).total_seconds()))

    return lambda limit, name="work", **options: app.task(name=name, limit=limit, **options)(work)


def send_as_older_producer(app, limit, size):
    older = Dibs(namespace=app.namespace).task(name="work", limit=limit)(lambda size=1: None)
    app.broker.send([older.prepare(size).message for _ in range(3)])


@pytest.mark.parametrize(
    ("limits", "text"),
    [
        ((), "or a tuple of them"),
        ((ONE, "tokens"), "or a tuple of them"),
        ({ONE, TOKENS}, "or a tuple of them"),
        ((ONE, ONE.by("size")), "two limits named 'one'"),
        ([Limit(name, running=1) for name in "abcde"], "at most 4 limits"),
        ([Limit(letter * 200, running=1) for letter in "äö"], "over 600 bytes together"),
        ((ONE, Limit("books", ordered=True)), "'books' has ordered=True, which only the first"),
        ((ONE, TOKENS.by("tenant")), "'tenant' is not a parameter"),
        ((ONE, Limit("requests", rate=2)), "Declare the Limit once"),
    ],
)
def test_an_invalid_tuple_is_refused(declare, limits, text):
    declare(REQUESTS, "other")

    with pytest.raises(BadOption, match=text):
        declare(limits)


@pytest.mark.parametrize(
    "more",
    [[{}], [{"limit": "a"}], [{"limit": "\1"}], [{"limit": "b", "more": [{}]}], [{"limit": name} for name in "bcde"]],
)
def test_a_header_with_invalid_further_limits_counts_as_none(more):
    assert read_keys({KEYS: {"limit": "a", "more": more}}) is None


def test_a_tuple_of_one_is_that_limit(declare):
    assert declare((ONE,)).prepare().message.headers == declare(ONE, "other").prepare().message.headers


@pytest.mark.parametrize("seconds", [1, 400 * 86_400])
def test_further_limits_do_not_change_the_longest_wait_of_a_debounced_job(declare, seconds):
    work = declare((ONE, TOKENS), unique=Unique(debounce=1, max_wait=seconds))

    assert read_keys(work.prepare().message.headers).max_wait == seconds * 1000


def test_a_private_job_shows_no_key(declare):
    keys = read_keys(declare((ONE, TOKENS.by("size")), private=True).prepare(77).message.headers)

    assert [each.by_label for each in keys.limits] == ["", "private"]


def test_each_job_waits_for_the_slower_rate(sandbox, declare, starts):
    work = declare((REQUESTS, TOKENS.cost("size")))
    for size in (1, 100, 1, 50, 1):
        work.enqueue(size)

    sandbox.advance(60)

    assert starts == [0, 1, 11, 12, 17]


def test_the_headers_of_a_further_limit_are_read_after_the_hooks(sandbox, app, declare, starts):
    work = declare((REQUESTS, TOKENS.by(Header("tenant")).cost(Header("tokens"))))
    with pytest.raises(BadArguments, match="the cost for limit 'tokens', is missing"):
        work.enqueue()
    tenants = iter("aab")
    app.on_enqueue(lambda headers: headers.update(tokens=50, tenant=next(tenants)))

    work.enqueue(), work.enqueue(), work.enqueue()

    sandbox.advance(60)
    assert starts == [0, 1, 5]


@pytest.mark.parametrize("first", [REQUESTS, Limit("books", ordered=True)], ids=["rate", "order"])
@pytest.mark.parametrize("further", [TOKENS.cost("size"), TOKENS.by("size").cost(100)], ids=["cost", "key"])
def test_a_job_pays_once_if_an_output_decides_about_a_further_limit(sandbox, app, declare, starts, first, further):
    work, measure = declare((first, further)), app.task(name="measure")(lambda size: size)
    for _ in range(3):
        work.enqueue(measure.prepare(100).output)

    sandbox.advance(60)

    assert starts == [0, 10, 20]


@pytest.mark.parametrize("old", [None, ONE, (ONE, TOKENS), (ONE, Limit("removed", rate=1, per=3600))])
def test_a_job_of_an_older_producer_runs_within_the_present_limits(sandbox, app, declare, starts, old):
    declare((ONE, TOKENS.cost("size")))

    send_as_older_producer(app, old, 100)

    sandbox.advance(60)
    assert starts == [0, 10, 20]


def test_a_job_keeps_only_its_covering_limits_for_its_children(sandbox, app, declare, starts):
    child = declare(ONE)
    freed = Limit("one", running=1, covers_children=False)
    parent = app.task(name="parent", limit=(COVERING, freed))(lambda: [child.using(delay=5).prepare().output])

    parent.enqueue(), parent.enqueue()

    sandbox.advance(60)
    assert starts == [5, 10]


def test_a_child_cannot_have_a_covered_key_as_a_further_limit(sandbox, app, declare):
    child = declare((ONE, Limit("covering", running=1)))
    app.task(name="parent", limit=COVERING)(lambda: [child.prepare().output]).enqueue()

    (outcome,) = sandbox.drain()

    assert "needs the same key of limit 'covering'" in outcome.error


def test_a_job_that_has_met_another_limit_starts_when_a_covered_key_is_freed(sandbox, app, declare, starts):
    idle = app.task(name="idle", limit=REQUESTS)(lambda: None)
    idle.enqueue()
    declare((REQUESTS, Limit("covering", running=1))).enqueue()
    sandbox.drain()
    child = app.task(name="child")(lambda: None)

    app.task(name="parent", limit=COVERING)(lambda: [child.using(delay=5).prepare().output]).enqueue()

    sandbox.advance(60)
    assert starts == [5]
