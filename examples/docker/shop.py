"""A web application and its task. `compose.yaml` runs them in two containers."""

from fastapi import FastAPI

from dibs import Dibs

app = Dibs()
api = FastAPI()


@app.task
def greet(name: str) -> str:
    return f"Hello, {name}!"


@api.post("/greetings/{name}")
async def create_greeting(name: str) -> str:
    job = await greet.aenqueue(name)
    return await job.aresult(timeout=60)
