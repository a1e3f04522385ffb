"""Calls an SDK in a step, against a local server. It is a program, because the SDKs bring their own pydantic."""

import json
import sys
import threading
import warnings
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

from pydantic import BaseModel
lazy import anthropic
lazy import openai
lazy from anthropic.types import Message
lazy from langchain_core.messages import AIMessage, BaseMessage, HumanMessage, ToolMessage
lazy from langchain_openai import ChatOpenAI
lazy from openai.types.chat import ChatCompletion, ParsedChatCompletion
lazy from openai.types.responses import Response, ResponseOutputItem

from dibs import Dibs, Snooze, step
from tests.values.places import exactly, finish

QUESTION = {"role": "user", "content": "How warm is Rome?"}
CALL = {"name": "measure", "arguments": '{"city":"Rome"}'}
REPLY = {
    "role": "assistant",
    "content": '{"degrees":21.5,"note":null}',
    "tool_calls": [{"id": "call-1", "type": "function", "function": CALL}],
}
CHOICE = {"index": 0, "finish_reason": "tool_calls", "message": REPLY}
CHAT = {
    "id": "chat-1",
    "object": "chat.completion",
    "created": 1,
    "model": "mock",
    "choices": [CHOICE],
    "usage": {"prompt_tokens": 1, "completion_tokens": 2, "total_tokens": 3},
}
OUTPUT = [
    {"type": "reasoning", "id": "thought-1", "summary": []},
    {"type": "function_call", "call_id": "call-1", **CALL},
]
RESPONSE = {
    "id": "response-1",
    "object": "response",
    "created_at": 1,
    "model": "mock",
    "output": OUTPUT,
    "parallel_tool_calls": True,
    "tool_choice": "auto",
    "tools": [],
}
BLOCKS = [
    {"type": "text", "text": "One moment."},
    {"type": "tool_use", "id": "call-1", "name": "measure", "input": {"city": "Rome"}},
]
MESSAGE = {
    "id": "message-1",
    "type": "message",
    "role": "assistant",
    "model": "mock",
    "content": BLOCKS,
    "stop_reason": "tool_use",
    "usage": {"input_tokens": 1, "output_tokens": 2},
}
HOLOGRAM = {"type": "hologram", "id": "new-1", "frames": [1, None]}
#: Each answer as it is today, and with values that its SDK does not know yet.
_ANY = [{}, {"id": None}, {"service_tier": "unlisted"}, {"new_field": {"a": [None]}}]
CHATS = [CHAT | each for each in [*_ANY, {"choices": [CHOICE | {"finish_reason": "unlisted"}]}]]
RESPONSES = [RESPONSE | each for each in [*_ANY, {"status": "unlisted"}, {"output": [*OUTPUT, HOLOGRAM]}]]
MESSAGES = [MESSAGE | each for each in [*_ANY, {"stop_reason": "unlisted"}, {"content": [*BLOCKS, HOLOGRAM]}]]


class Weather(BaseModel):
    degrees: float
    note: str | None


class Model(BaseHTTPRequestHandler):
    """Gives the server's answer to every request, and keeps its body."""

    def do_POST(self):
        self.server.requests.append(self.rfile.read(int(self.headers["Content-Length"])))
        body = json.dumps(self.server.answer).encode()
        self.send_response(200)
        for name, value in {"Content-Type": "application/json", "Content-Length": len(body)}.items():
            self.send_header(name, value)
        for name in ("x-request-id", "request-id"):
            self.send_header(name, "request-1")
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


@contextmanager
def serving():
    with HTTPServer(("127.0.0.1", 0), Model) as server:
        server.requests = []
        threading.Thread(target=server.serve_forever, name="model").start()
        try:
            yield server
        finally:
            server.shutdown()


def calls_of_openai(options):
    """Like the next two, yield a function, its arguments, its answers, and the next request of a tool loop."""
    client, result = openai.OpenAI(**options), {"role": "tool", "tool_call_id": "call-1", "content": "21.5"}

    def chat(messages: list) -> ChatCompletion:
        return client.chat.completions.create(model="mock", messages=messages)

    def parse[M: BaseModel](schema: type[M]) -> ParsedChatCompletion[M]:
        return client.chat.completions.parse(model="mock", messages=[QUESTION], response_format=schema)

    def extract[M: BaseModel](schema: type[M]) -> M:
        return parse(schema).choices[0].message.parsed

    def respond(items: list) -> Response:
        return client.responses.create(model="mock", input=items)

    def output(items: list) -> list[ResponseOutputItem]:
        return respond(items).output

    def go_on(answer):
        chat([QUESTION, answer.choices[0].message, result])

    yield chat, [QUESTION], CHATS, go_on
    yield parse, Weather, CHATS, go_on
    yield extract, Weather, CHATS[:1], lambda weather: chat([{"role": "user", "content": repr(weather)}])
    yield respond, [QUESTION], RESPONSES, lambda answer: respond([QUESTION, *answer.output])
    yield output, [QUESTION], RESPONSES, lambda items: respond([QUESTION, *items])


def calls_of_anthropic(options):
    client = anthropic.Anthropic(**options)

    def ask(messages: list) -> Message:
        return client.messages.create(model="mock", max_tokens=9, messages=messages)

    yield ask, [QUESTION], MESSAGES, lambda answer: ask([QUESTION, {"role": "assistant", "content": answer.content}])


def calls_of_langchain(options):
    model, question = ChatOpenAI(model="mock", **options), HumanMessage(QUESTION["content"])

    def invoke(messages: list[BaseMessage]) -> AIMessage:
        return model.invoke(messages)

    def converse(messages: list[BaseMessage]) -> list[BaseMessage]:
        return [*messages, invoke(messages), ToolMessage("21.5", tool_call_id="call-1")]

    yield invoke, [question], CHATS, lambda answer: invoke([question, answer])
    yield converse, [question], CHATS, invoke


def check(server, call, argument, go_on):
    """Run a job twice, and compare what it gets from a step with what the SDK has returned."""

    def spy(frame, event, result):  # a wrapper would hide the type variables of a generic function
        if event == "return" and frame.f_code is call.__code__:
            returned.append(result)

    def work():
        sys.setprofile(spy)
        try:
            arrived.append(paid(argument))
        finally:
            sys.setprofile(None)
        if len(arrived) == 1:
            raise Snooze(0)

    paid, returned, arrived = step(call), [], []
    server.requests.clear()
    with closing(Dibs("memory://")) as app, warnings.catch_warnings():
        warnings.filterwarnings("error", module="dibs|tests")
        finish(app, app.task(name="work", retries=0)(work).enqueue())

    assert len(server.requests) == 1
    assert len(arrived) == 2
    for answer in arrived:
        assert exactly(answer) == exactly(returned[0]), f"{answer!r} is not {returned[0]!r}"
    for answer in (*returned, *arrived):
        go_on(answer)
    assert server.requests[1:] == [server.requests[1]] * 3


def main(sdk):
    with serving() as server:
        options = {"base_url": f"http://127.0.0.1:{server.server_port}", "api_key": "dummy", "max_retries": 0}
        calls = {"openai": calls_of_openai, "anthropic": calls_of_anthropic, "langchain": calls_of_langchain}[sdk]
        for call, argument, answers, go_on in calls(options):
            for number, server.answer in enumerate(answers):
                print(call.__name__, number)
                check(server, call, argument, go_on)


if __name__ == "__main__":
    main(sys.argv[1])
