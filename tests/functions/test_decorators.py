"""A job of a decorated task does what the direct call does, or the refusal names the decorator."""

import datetime as dt
import functools
import runpy

import pytest

from dibs import BadArguments, BadTask, Checkpoint, Dibs
from dibs.operations.arguments import ArgumentNames

DAY = dt.date(2030, 1, 1)
ANY, DB_FIRST, DB_LAST = "*args, **kwargs", "db: Session, day: date, n=1", "day: date, db: Session, n=1"
MODULE = """
import functools
from datetime import date

class Session:
    def __repr__(self):
        return "session"

def with_db(f):
    @functools.wraps(f)
    def call({}):
        {}
    return call

@with_db
def ship({}):
    return repr(sorted(locals().items()))
"""


@pytest.fixture
def app(tmp_path):
    made = Dibs(f"sqlite:///{tmp_path}/dibs.db")
    yield made
    made.close()


@pytest.fixture
def make(app, tmp_path):
    def make(takes, body, parameters, **options):
        (tmp_path / "shop.py").write_text(MODULE.format(takes, body, parameters))
        return app.task(name="ship", retries=0, **options)(runpy.run_path(tmp_path / "shop.py", None, "shop")["ship"])

    return make


def result_of(app, job):
    app.drain()
    return job.result(timeout=60)


@pytest.mark.parametrize(
    ("takes", "body", "parameters"),
    [
        (ANY, "return f(Session(), *args, **kwargs)", DB_FIRST),
        (ANY, "return f(Session(), 2, *args, **kwargs)", "db: 'Missing', user, day: date, n=1"),
        (ANY, "return f(*args, db=Session(), **kwargs)", DB_LAST),
        (ANY, "return f(*args, **kwargs, db=Session())", "day: date, db: Session = None, n=1"),
        (ANY, "kwargs['db'] = Session(); return f(*args, **kwargs)", DB_LAST),
        (ANY, "kwargs.update(db=Session()); return f(*args, **kwargs)", "day: date, *, db: Session, n=1"),
        (ANY, "return f(*args, **kwargs) if 'db' in kwargs else f(*args, db=Session(), **kwargs)", DB_LAST),
        ("*args, db=None, **kwargs", "return f(*args, db=db or Session(), **kwargs)", DB_LAST),
        ("day, n=1", "return f(Session(), day, n)", DB_FIRST),
        ("day, n=1", "return f(db=Session(), day=day, n=n)", DB_FIRST),
        ("day, *args, **kwargs", "return f(day, Session(), *args, **kwargs)", DB_LAST),
        (ANY, "return f(*args, **kwargs)", "day: date, n=1"),
        ("day, n=1", "return f(day=day, n=n)", "day: date, n=1"),
    ],
)
def test_a_job_gets_the_supplied_argument_and_the_others_are_checked(app, make, takes, body, parameters):
    ship = make(takes, body, parameters, unique=True, tags="n")

    assert result_of(app, ship.enqueue(DAY)) == ship(DAY)
    assert result_of(app, ship.enqueue(day=DAY, n=2)) == ship(day=DAY, n=2)
    assert ship.enqueue(DAY).id == ship.enqueue(day=DAY).id
    assert not ship.signature.find_bad_annotations()
    for args in [(), ("no date",), (DAY, 1, 2, 3)]:
        with pytest.raises(BadArguments):
            ship.enqueue(*args)


@pytest.mark.parametrize(
    ("body", "args", "kwargs"),
    [
        ("kwargs.setdefault('day', None); return f(*args, **kwargs)", (1,), {"day": DAY}),
        ("return f(*args, **kwargs) if len(args) > 1 else f(*args, day=None, **kwargs)", (1, DAY), {}),
        ("return f(*args, day=date.fromordinal(kwargs['n']), **kwargs)", (), {"n": 5}),
        ("return f(*args, n=1, **kwargs)", (), {"day": DAY}),
        ("return f(*args, **kwargs) * args[0]", (2, DAY), {}),
        ("n, *args = args; return f(n, *args, **kwargs)", (2, DAY), {}),
        ("return f(args[0], *args[1:], **kwargs)", (2, DAY), {}),
    ],
)
def test_a_wrapper_finds_the_arguments_where_the_caller_has_put_them(app, make, body, args, kwargs):
    ship = make(ANY, body, "n: int, day: date")

    assert result_of(app, ship.enqueue(*args, **kwargs)) == ship(*args, **kwargs)


@pytest.mark.parametrize(
    ("takes", "body", "parameters"),
    [
        (ANY, "return functools.partial(f, Session())(*args, **kwargs)", DB_FIRST),
        (ANY, "args = (Session(), *args); return f(*args, **kwargs)", "db: Session, day=None"),
        (ANY, "return f(*args, Session(), **kwargs)", DB_LAST),
        (ANY, "kwargs['DB'.lower()] = Session(); return f(*args, **kwargs)", DB_LAST),
        ("day", "return f(Session())", "db: Session"),
    ],
)
def test_a_decorator_that_cannot_be_read_is_named_with_the_fix(make, takes, body, parameters):
    ship = make(takes, body, parameters)

    assert "session" in ship(DAY)
    with pytest.raises(BadArguments, match=r"the decorator shop\.with_db supplies.*from a separate task"):
        ship.enqueue(DAY)


#: Wrappers that change the keyword `email` if the caller passes it, and never supply it.
CHANGES = [
    "if 'email' in kwargs: kwargs['email'] = kwargs['email'].lower()",
    "if 'email' in kwargs and len(args) < 9: kwargs['email'] = str(kwargs.get('email')).lower()",
    "if kwargs.get('email'): kwargs.update(email=kwargs.get('email').lower())",
    "if (given := kwargs.get('email')) is not None: kwargs['email'] = given.lower()",
    "given = kwargs.pop('email', None)\n        if isinstance(given, str): kwargs['email'] = given.lower()",
    "try: kwargs['email'] = kwargs['email'].lower()\n        except KeyError: pass",
    "if 'email' not in kwargs: return f(*args, **kwargs)\n        kwargs['email'] = kwargs.get('email').lower()",
]
PASS_ON = "\n        return f(*args, **kwargs)"


@pytest.mark.parametrize("change", CHANGES)
def test_a_changed_keyword_may_be_passed_by_position_and_is_still_required(app, make, change):
    ship = make(ANY, change + PASS_ON, "email: str, day: date")

    assert result_of(app, ship.enqueue("A@x", DAY)) == ship("A@x", DAY)
    assert result_of(app, ship.enqueue("A@x", day=DAY)) == ship("A@x", DAY)
    assert result_of(app, ship.enqueue(email="A@x", day=DAY)) == ship("a@x", DAY)
    with pytest.raises(BadArguments, match=r"ship\(email: str, day.*missing a required argument: 'email'"):
        ship.enqueue(day=DAY)
    with pytest.raises(BadArguments, match="Parameter 'day'"):
        ship.enqueue("A@x", "no date")


@pytest.mark.parametrize(
    "supply",
    [
        "if 'email' not in kwargs: kwargs['email'] = 'a@x'",
        "if not kwargs.get('email'): kwargs['email'] = 'a@x'",
        "given = kwargs.get('email')\n        if given is None: kwargs['email'] = 'a@x'",
        "kwargs['email'] = kwargs.get('email', 'A@x').lower()",
        "kwargs['email'] = kwargs['email'] if 'email' in kwargs else 'a@x'",
        "try: kwargs['email']\n        except KeyError: kwargs['email'] = 'a@x'",
        "if 'email' in kwargs: pass\n        else: kwargs['email'] = 'a@x'",
        "for key in ['email']: kwargs.setdefault(key, 'A@x')\n        " + CHANGES[0],
        "kwargs = {'email': 'A@x'} | kwargs\n        " + CHANGES[0],
        "dict.setdefault(kwargs, 'email', 'A@x')\n        " + CHANGES[0],
    ],
)
def test_a_keyword_that_is_set_when_it_is_absent_may_be_left_out(app, make, supply):
    ship = make(ANY, supply + PASS_ON, "email: str, day: date")

    assert result_of(app, ship.enqueue(day=DAY)) == ship(day=DAY)


@pytest.mark.parametrize(
    ("body", "parameters", "args"),
    [
        (
            "try: return f(*args, **kwargs)\n        except OSError: return f(*args, **kwargs, force=True)",
            "n: int, force=False, day: date = None",
            (1, False, DAY),
        ),
        ("if not args: kwargs.setdefault('n', 1)" + PASS_ON, "n: int, day: date", (1, DAY)),
        (CHANGES[0] + PASS_ON, "email, *days: date", ("A@x", DAY, DAY)),
        ("g = f; return g(*args, **kwargs) if args else f(1, *args, **kwargs)", "n: int, day: date = None", (1, DAY)),
        ("return f(Session(), *args, **kwargs)", "db, n: int = 0", ("no number",)),
    ],
)
def test_a_call_that_fits_the_function_itself_is_never_refused(app, make, body, parameters, args):
    ship = make(ANY, body, parameters)

    assert result_of(app, ship.enqueue(*args)) == ship(*args)
    assert result_of(app, ship.enqueue(*args[:-1], app.task(name="last")(lambda: args[-1]).prepare().output))


def test_keys_tags_and_names_do_not_depend_on_how_a_changed_keyword_is_passed(app, make):
    ship = make(ANY, CHANGES[0] + PASS_ON, "email: str, n: int", unique=True, tags="n")
    seen = []
    app.on_enqueue(lambda headers, call: seen.append(call.arguments))

    first, same, other = ship.enqueue("a@x", 1), ship.enqueue(email="a@x", n=1), ship.enqueue("a@x", 2)

    assert first.id == same.id != other.id
    assert other.info().tags == {"n": "2"}
    assert seen[0] == seen[1] == {"email": "a@x", "n": 1}
    assert ArgumentNames(app.tasks).as_line("ship", b'{"args":["a@x",1]}', {}) == 'email="a@x" n=1'


def test_a_decorator_without_source_is_named(app):
    names = {"__name__": "shop"}
    exec(MODULE.format(ANY, "return f(1, *args, **kwargs)", DB_FIRST), names)

    with pytest.raises(BadArguments, match=r"shop\.with_db"):
        app.task(names["ship"]).enqueue(DAY)


def test_an_ordinary_wrapper_is_not_blamed(make):
    with pytest.raises(BadArguments, match=r"missing a required argument: 'day'\.$"):
        make(ANY, "return f(*args, **kwargs)", "day").enqueue()


def test_stacked_async_and_class_decorators_supply_arguments_beside_a_checkpoint(app):
    class WithUser:
        def __init__(self, function):
            functools.update_wrapper(self, function)
            self.function = function

        def __call__(this, *args, **kwargs):  # noqa: N805
            return this.function("user", *args, **kwargs)

    def with_db(function):
        @functools.wraps(function)
        async def call(*args, **kwargs):
            return await function("db", *args, **kwargs)

        return call

    @app.task(name="ship")
    @with_db
    @WithUser
    async def ship(user, db, day: dt.date, *, last: Checkpoint[int] = Checkpoint(3)):
        return [user, db, day.year, last.value]

    assert result_of(app, ship.enqueue(DAY)) == ["user", "db", 2030, 3]


def test_a_wrapper_without_wraps_is_told_to_use_it(app):
    def call(*args): ...

    with pytest.raises(BadTask, match=r"functools\.wraps"):
        app.task(call)
