"""Submits the dashboard's forms over HTTP, without a browser."""

import html
import re

from dibs.model.message import now_ms
from tests.support.waiting import until


def token_of(page: str) -> str:
    """Return what a page's forms carry."""
    found = re.search(r'name="token" value="([0-9a-f]+)"', page)
    assert found, page
    return found[1]


def submit(client, page, **more):
    fields = {}
    for name, value in re.findall(r'type="hidden"(?: form="act")? name="(\w+)" value="([^"]*)"', page.text):
        fields.setdefault(name, []).append(html.unescape(value))
    answer = client.post("/act", data=fields | more, follow_redirects=True)
    answered = now_ms()
    until(lambda: now_ms() > answered)
    return answer


def text_of(answer):
    assert answer.status_code == 200, answer.text
    return " ".join(html.unescape(re.sub(r"<[^>]*>", "", answer.text.replace("</t", " </t"))).split())


def press(client, do, **fields):
    """Press a button and confirm with these fields. Returns the question, and the answer to the confirmation."""
    question = client.post("/act", data={"token": token_of(client.get("/queues").text), "do": do})
    kept = re.findall(r'type="hidden" name="(\w+)" value="([^"]*)"', question.text)
    form = {name: html.unescape(value) for name, value in kept}
    return text_of(question), client.post("/act", data={**form, "sure": "1", **fields})
