"""No character of a job's data can reverse or hide the text around it."""

import json

import httpx

from dibs.model.headers import CHECKPOINT
from dibs.outcome import Dead
from tests.dashboard.scenes import ARABIC, OVERRIDE, a_run
from tests.dashboard.serving import served


def test_pages_escape_invisible_characters_in_arguments_checkpoints_and_errors(scene):
    body = json.dumps({"args": [OVERRIDE, ARABIC], "kwargs": {OVERRIDE: 1}}).encode()
    headers = {CHECKPOINT: json.dumps({"values": {"last": OVERRIDE}})}
    dead = scene.ran("mail", Dead("failed", f"ValueError: {OVERRIDE}", run=a_run()), body=body, headers=headers)

    with served(scene.app) as dashboard:
        paths = (f"/job?id={dead}", "/", "/jobs", "/dead", "/errors")
        page, *lists = (httpx.get(dashboard.url + path).text for path in paths)

    assert not any("\u202e" in text for text in (page, *lists))
    assert page.count("\\u202egnp.exe") >= 4
    assert ARABIC in page
