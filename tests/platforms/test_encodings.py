"""JSON output is ASCII, so it is valid UTF-8 in every code page, and holds no code that controls a terminal."""

import json

from dibs.cli.output.printing import print_json, print_json_list

TEXT = "Zoë 店 \U0001f600 \x9b31m \u202e \x7f"
APP = f"""
import logging
from dibs import Dibs

app = Dibs()

@app.task(name="echo", queue="mail")
def echo() -> str:
    logging.getLogger("shop").warning({TEXT[:7]!a})
    return {TEXT!a}

@app.task(name="fail", queue="mail", retries=0)
def fail(text: str) -> None:
    raise ValueError("no")

if __name__ == "__main__":
    echo.using(id="done").enqueue()
    fail.using(id="dead").enqueue({TEXT!a})
"""


def strings(value):
    if isinstance(value, dict | list):
        return [text for each in (value.values() if isinstance(value, dict) else value) for text in strings(each)]
    return [value] if isinstance(value, str) else []


def test_json_is_printable_ascii_and_keeps_every_character(project):
    project.write("shop.py", APP)
    project.run("python", "shop.py")

    log = project.run("dibs", "worker", "shop:app", "-p", "1", "--burst", "--log", "json", PYTHONIOENCODING="cp1252")
    commands = [("job", "done", "--json"), ("dead", "list", "mail", "--json"), ("result", "done")]
    outputs = [project.call(*command) for command in commands]

    for output in (log, *outputs):
        assert all(" " <= sign <= "~" for sign in output.replace("\n", "")), ascii(output)
    assert TEXT[:7] in [json.loads(line)["message"] for line in log.splitlines()]
    for output in outputs:
        assert any(TEXT in text for text in strings(json.loads(output))), output


def test_nan_in_another_clients_header_is_printed_as_null(capsys):
    print_json({"score": float("nan"), "text": "NaN"})
    print_json_list([[float("-inf"), 0.1]])

    assert capsys.readouterr().out == '{"score": null, "text": "NaN"}\n[[null, 0.1]]\n'
