"""Streams of Django's `@task`."""

import pytest
from django.tasks import task

from dibs.testing import Sandbox
from tests.support.streams import WORDS, read


def plain(word):
    WORDS.write(word)


async def coroutine(word):
    WORDS.write(word)


@pytest.mark.parametrize("function", [plain, coroutine])
def test_the_id_of_a_result_leads_to_the_stream_and_a_direct_call_writes_nothing(configure, function):
    app = configure()
    with Sandbox(failures="raise") as sandbox:
        result = task(function).enqueue("stored")
        task(function).call("direct")

        sandbox.drain()

        assert read(app.job(result.id)) == ["stored"]
