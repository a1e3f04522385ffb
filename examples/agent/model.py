"""The agent's model: a stand-in, or any server with OpenAI's streaming chat completions.

export MODEL_URL=http://localhost:11434/v1 MODEL_NAME=qwen3    # and MODEL_KEY, if the server needs one
"""

import asyncio
import json
import os
import re
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any

import httpx
import msgspec


class ToolCall(msgspec.Struct):
    id: str = ""
    name: str = ""
    #: As JSON.
    arguments: str = ""

    @property
    def action(self) -> str:
        return f"{self.name} {self.arguments} ({self.id})"


class Reply(msgspec.Struct):
    text: str
    calls: list[ToolCall]

    def as_message(self) -> dict[str, Any]:
        calls = [
            {"id": call.id, "type": "function", "function": {"name": call.name, "arguments": call.arguments}}
            for call in self.calls
        ]
        return {"role": "assistant", "content": self.text, "tool_calls": calls}


async def complete(
    messages: list[dict[str, Any]], tools: Mapping[str, type], on_text: Callable[[str], None]
) -> Reply:
    """Return the model's next message, and pass each piece of its text to `on_text`."""
    pieces: list[str] = []
    calls: dict[int, ToolCall] = {}
    async for delta in ask_server(messages, tools) if os.environ.get("MODEL_URL") else stand_in(messages):
        if text := delta.get("content"):
            pieces.append(text)
            on_text(text)
        for part in delta.get("tool_calls") or ():
            call, function = calls.setdefault(part.get("index", len(calls)), ToolCall()), part.get("function") or {}
            call.id, call.name = part.get("id") or call.id, function.get("name") or call.name
            call.arguments += function.get("arguments") or ""
    return Reply("".join(pieces), list(calls.values()))


async def ask_server(messages: list[dict[str, Any]], tools: Mapping[str, type]) -> AsyncIterator[dict[str, Any]]:
    schemas = {name: msgspec.json.schema(kind)["$defs"][kind.__name__] for name, kind in tools.items()}
    functions = [
        {"name": name, "description": each["description"], "parameters": each} for name, each in schemas.items()
    ]
    body = {"model": os.environ.get("MODEL_NAME", ""), "messages": messages, "stream": True}
    body["tools"] = [{"type": "function", "function": function} for function in functions]
    headers = {"Authorization": f"Bearer {key}"} if (key := os.environ.get("MODEL_KEY")) else {}
    async with (
        httpx.AsyncClient(base_url=os.environ["MODEL_URL"], headers=headers, timeout=120) as client,
        client.stream("POST", "chat/completions", json=body) as response,
    ):
        response.raise_for_status()
        async for line in response.aiter_lines():
            if not line.startswith("data:") or line[5:].strip() == "[DONE]":
                continue
            for choice in json.loads(line[5:]).get("choices") or ():
                yield choice.get("delta") or {}
                if choice.get("finish_reason"):
                    return
    raise ConnectionError("The model's answer broke off.")  # or the step would save half an answer


async def stand_in(messages: list[dict[str, Any]]) -> AsyncIterator[dict[str, Any]]:
    """Look the order up, propose a refund, and report its result."""
    order = int((re.findall(r"[0-9]{1,9}", messages[0]["content"]) or [7])[0])
    turns: list[tuple[str, str, dict[str, int]]] = [
        (f"I am sorry to hear that. Let me look at order {order} in our records.", "find_order", {"order": order}),
        ("It did arrive broken, so I propose to refund its whole price.", "refund", {"order": order, "cents": 1999}),
        (f"Here is the outcome. {messages[-1]['content']} Thank you for your patience.", "", {}),
    ]
    text, name, arguments = turns[turn := len(messages) // 2]
    for word in text.split():
        await asyncio.sleep(0.15)
        yield {"content": f"{word} "}
    if name:
        yield {"tool_calls": [{"id": f"call-{turn}", "function": {"name": name, "arguments": json.dumps(arguments)}}]}
