"""A support agent that calls tools, streams its answer into a page, and waits for your approval of a refund.

    pip install fastapi httpx uvicorn
    uvicorn --app-dir examples/agent agent:api --timeout-graceful-shutdown 1

Then open http://127.0.0.1:8000. Stop or kill the server while the agent answers, and start it again: only the call
that was under way is repeated. The queue is stored beside this file, and the decisions in the working directory. See
`model.py` for a real model. There is no login, so add yours before others can reach the server.
"""

import asyncio
import sqlite3
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from pathlib import Path
from typing import Annotated, Any

import msgspec
from fastapi import Body, FastAPI, HTTPException, Request
from fastapi.responses import FileResponse, StreamingResponse
from model import Reply, ToolCall, complete

from dibs import BadName, BadOption, Bury, Dibs, Limit, Snooze, Stream, UnknownJob, current_job, step

MOST_TURNS = 10

app = Dibs()


class Text(msgspec.Struct, tag="text"):
    text: str


class Tool(msgspec.Struct, tag="tool"):
    action: str
    result: str


class Question(msgspec.Struct, tag="question"):
    action: str


events = Stream[Text | Tool | Question]("events")


class FindOrder(msgspec.Struct):
    """Return an order's state and price."""

    order: int


class Refund(msgspec.Struct):
    """Pay money back. A person must approve it."""

    order: int
    cents: int


TOOLS: dict[str, type[FindOrder | Refund]] = {"find_order": FindOrder, "refund": Refund}


def query(statement: str, *values: object) -> list[Any]:
    """Stand in for your database."""
    with closing(sqlite3.connect("agent.db")) as connection, connection:
        connection.execute("CREATE TABLE IF NOT EXISTS decisions (job, action, is_approved, UNIQUE (job, action))")
        connection.execute("CREATE TABLE IF NOT EXISTS refunds (job, action, cents, UNIQUE (job, action))")
        return connection.execute(statement, values).fetchall()


@step
async def ask_model(messages: list[dict[str, Any]]) -> Reply:
    return await complete(messages, TOOLS, on_text=lambda text: events.write(Text(text)))


@step
def await_decision(action: str) -> bool:
    """The decision names the call with its arguments, so it approves nothing else."""
    found = query("SELECT is_approved FROM decisions WHERE job = ? AND action = ?", current_job().id, action)
    if not found:
        raise Snooze(86400, "waiting for approval")
    return bool(found[0][0])


@step
def run_tool(call: ToolCall) -> str:
    try:
        tool = msgspec.json.decode(call.arguments, type=TOOLS[call.name])
    except (KeyError, msgspec.DecodeError) as error:  # the model may correct itself
        return f"Invalid call: {error}"
    if isinstance(tool, FindOrder):
        return f"Order {tool.order} cost 1999 cents, and arrived broken."
    # A crash can repeat the step that is under way, so a payment needs a key too.
    query("INSERT OR IGNORE INTO refunds VALUES (?, ?, ?)", current_job().id, call.action, tool.cents)
    return f"Paid {tool.cents} cents back."


async def use_tool(call: ToolCall) -> str:
    if call.name == "refund":
        events.write(Question(call.action))
        if not await asyncio.to_thread(await_decision, call.action):
            return "A person has declined this."
    return await asyncio.to_thread(run_tool, call)


@app.task(limit=Limit("model", running=8))  # on RabbitMQ, only a job with a key can be woken early
async def answer(prompt: str) -> str:
    messages: list[dict[str, Any]] = [{"role": "user", "content": prompt}]
    for _ in range(MOST_TURNS):
        reply = await ask_model(messages)
        if not reply.calls:
            return reply.text
        messages.append(reply.as_message())
        for call in reply.calls:
            result = await use_tool(call)
            events.write(Tool(call.action, result))
            messages.append({"role": "tool", "tool_call_id": call.id, "content": result})
    raise Bury(f"The model has not answered after {MOST_TURNS} turns.")


@app.task(retries=0)
def wake(job_id: str) -> None:
    """End the job's snooze. If it is running, it may have just missed the decision."""
    if not app.control.retry(job_id) and app.job(job_id).status() not in ("done", "dead", "cancelled"):
        raise Snooze(2)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with app.worker(slots=10):
        yield
    app.close()


api = FastAPI(lifespan=lifespan)


@api.get("/")
async def page() -> FileResponse:
    return FileResponse(Path(__file__).with_name("index.html"))


@api.post("/answers")
async def ask(prompt: Annotated[str, Body(embed=True, max_length=10_000)]) -> str:
    return (await answer.aenqueue(prompt)).id


@api.get("/answers/{job_id}")
async def follow(job_id: str, request: Request) -> StreamingResponse:
    try:
        chunks = await app.job(job_id).astream(events, after=request.headers.get("last-event-id"))
    except BadName, BadOption, UnknownJob:
        raise HTTPException(404) from None
    headers = {"Cache-Control": "no-store", "X-Accel-Buffering": "no"}
    return StreamingResponse(chunks.sse(), media_type="text/event-stream", headers=headers)


@api.post("/answers/{job_id}/decisions", status_code=204)
def decide(job_id: str, action: Annotated[str, Body()], is_approved: Annotated[bool, Body()]) -> None:
    try:
        app.job(job_id).status()
    except BadName, UnknownJob:
        raise HTTPException(404) from None
    query("INSERT OR IGNORE INTO decisions VALUES (?, ?, ?)", job_id, action, is_approved)  # the first one counts
    wake.enqueue(job_id)
