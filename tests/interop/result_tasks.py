"""The app whose results the programs for PostgreSQL read."""

from dibs import Dibs

app = Dibs()


@app.task(name="echo", queue="answers")  # a job reaches this queue only through the task's row in dibs_tasks
def echo(text: str, number: int) -> dict[str, object]:
    return {"text": text, "number": number}


@app.task(name="it's $1; -- :'task' \\ 🦆")
def oddly_named() -> str:
    return "found"


@app.task(name="fail", retries=0)
def fail(text: str) -> None:
    raise ValueError(text)


@app.task(name="private", private=True)
def private() -> str:
    return "secret"


@app.task(name="forgotten", keep=0)
def forgotten() -> str:
    return "gone"
