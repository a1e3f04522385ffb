"""pandas' NaT is refused as NaN is, although it is a datetime."""

import datetime as dt
from contextlib import closing

import pytest

from dibs import BadArguments, BadOption, Dibs, Every, JobFailed


class NaTType(dt.datetime):
    """As in pandas: a naive time in the year 1 that equals nothing."""

    __hash__ = dt.datetime.__hash__

    def __eq__(self, other):
        return False

    def __ne__(self, other):
        return True

    def utcoffset(self):
        raise ValueError("NaTType does not support utcoffset")


NAT = NaTType(1, 1, 1)


@pytest.fixture
def app():
    with closing(Dibs("memory://")) as app:
        yield app


def test_nat_is_refused_in_arguments_keys_and_tags(app):
    work = app.task(name="work")(lambda value=None: None)

    for value in (NAT, [{"paid": NAT}], {NAT: 1}):
        with pytest.raises(BadArguments, match=r"NaT.*None"):
            work.enqueue(value)
    for options in ({"key": NAT}, {"tags": {"paid": NAT}}):
        with pytest.raises((BadArguments, BadOption), match="NaT"):
            work.using(**options).enqueue()


def test_nat_as_a_result_makes_a_dead_letter(app):
    job = app.task(name="work")(lambda: NAT).enqueue()

    app.drain()

    with pytest.raises(JobFailed, match="NaT"):
        job.result(0)


def test_nat_is_refused_as_an_option(app):
    work = app.task(name="work")(lambda: None)

    for name in ("at", "delay", "expires", "timeout"):
        with pytest.raises(BadOption, match="NaT"):
            work.using(**{name: NAT})
    with pytest.raises(BadOption, match="NaT"):
        Every(days=1).after(NAT)
    with pytest.raises(BadOption, match="NaT"):
        app.jobs(since=NAT)
