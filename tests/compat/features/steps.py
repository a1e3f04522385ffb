"""The steps and streams of a done, a dead and a killed job, and a large result."""

from dibs import Stream, current_job, step
from tests.compat import shop
from tests.compat.shop import VERSION, app, expect, named, result, wait_for_status

tokens = Stream[str]("tokens")
LARGE = "x" * 2**21


@step
def ask(prompt: str) -> str:
    tokens.write(f"{prompt} by {VERSION}")
    return VERSION


@app.task(retries=0)
def agent() -> list[str]:
    answers = [ask("outline"), ask("outline")]
    {"step-done": shop.run, "step-dead": shop.run_or_fail, "step-running": shop.run_or_hang}[current_job().id]()
    return [*answers, ask("text")]


@app.task(max_result_bytes=2**22)
def embed() -> str:
    shop.run()
    return LARGE


def read(job_id):
    seen = []
    for chunk in app.job(job_id).stream(tokens, timeout=shop.TIMEOUT):
        seen[chunk.start :] = chunk.items
    return seen


def store():
    named(agent, "step-done").enqueue()
    named(agent, "step-dead").enqueue()
    embed.using(id="step-large").enqueue()
    wait_for_status("done", "step-done", "step-large")
    wait_for_status("dead", "step-dead")


def start_long_runs():
    agent.using(id="step-running").enqueue()
    shop.wait_for_start("step-running")


def meet():
    expect(read("step-dead"), ["outline by old"] * 2)


RUN_AT_ONCE = ["step-running"]


def finish():
    shop.replay("step-dead")
    for job, last in (("step-done", "old"), ("step-dead", "new"), ("step-running", "new")):
        expect(result(job), ["old", "old", last])
        expect(read(job), ["outline by old", "outline by old", f"text by {last}"])
    expect(result("step-large") == LARGE, True)


RUN_LATER = ["step-dead"]
