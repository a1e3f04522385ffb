"""Upload a text file, watch its job's progress, cancel it, and list your own jobs.

    pip install fastapi python-multipart uvicorn
    uvicorn --app-dir examples/upload uploads:api --timeout-graceful-shutdown 1

Then open http://127.0.0.1:8000. The worker starts with the server. The queue is stored beside this file, and the
waiting files in the working directory. Without the timeout, uvicorn would wait for open progress streams when you
stop it.
"""

import hashlib
import json
import secrets
import shutil
import time
import uuid
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Annotated, Any

from fastapi import Cookie, Depends, FastAPI, HTTPException, UploadFile
from fastapi.responses import FileResponse, StreamingResponse

from dibs import Dibs, Job, JobInfo, UnknownJob, current_job

FOLDER = Path("uploaded").absolute()

app = Dibs()


@app.task(tags=("user", "name"), bury_on=UnicodeDecodeError)
def count_words(user: str, name: str) -> str:  # noqa: ARG001 -- `user` is only a tag
    job = current_job()
    lines = (FOLDER / job.id).read_text(encoding="utf-8").splitlines()
    words = 0
    for done, line in enumerate(lines, 1):
        time.sleep(0.05)  # stands in for real work
        words += len(line.split())
        job.progress(done, len(lines))
    return f"{name} has {words} words"


@app.task
def delete_file(job_id: str) -> None:
    (FOLDER / job_id).unlink(missing_ok=True)


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    FOLDER.mkdir(exist_ok=True)
    async with app.worker(slots=2, grace=1):
        yield
    app.close()


api = FastAPI(lifespan=lifespan)


def current_user(visitor: Annotated[str, Cookie()]) -> str:
    """Stand in for your login. Operators can read tags, so the cookie itself must not be one."""
    return hashlib.sha256(visitor.encode()).hexdigest()[:32]


User = Annotated[str, Depends(current_user)]


def own_job(job_id: uuid.UUID, user: User) -> Job[str]:
    job = app.job(str(job_id))
    with suppress(UnknownJob):
        if job.info().tags.get("user") == user:
            return job
    raise HTTPException(404, "No such job")


OwnJob = Annotated[Job[str], Depends(own_job)]


def describe(info: JobInfo) -> dict[str, Any]:
    progress = info.progress
    fraction = progress.done / progress.total if progress and progress.total else 0
    return {"id": info.id, "name": info.tags["name"], "status": info.status, "fraction": fraction}


@api.get("/")
def index(visitor: Annotated[str, Cookie()] = "") -> FileResponse:
    response = FileResponse(Path(__file__).with_name("index.html"), headers={"Cache-Control": "no-store"})
    response.set_cookie("visitor", visitor or secrets.token_hex(), httponly=True)
    return response


@api.post("/jobs")
def upload(file: UploadFile, user: User) -> dict[str, Any]:
    job_id = str(uuid.uuid4())
    delete_file.using(delay=24 * 3600).enqueue(job_id)  # not sooner: a job that runs again needs its file
    with (FOLDER / job_id).open("wb") as stored:
        shutil.copyfileobj(file.file, stored)
    job = count_words.using(id=job_id).enqueue(user, (file.filename or "upload")[:50])
    return describe(job.info())


@api.get("/jobs")
def my_jobs(user: User) -> list[dict[str, Any]]:
    return [describe(info) for info in app.jobs(tags={"user": user}, limit=20).jobs]


@api.get("/jobs/{job_id}/events")
def events(job: OwnJob) -> StreamingResponse:
    async def stream() -> AsyncIterator[str]:
        async for info in job.watch():
            result = await job.aresult() if info.status == "done" else ""
            yield f"data: {json.dumps(describe(info) | {'result': result})}\n\n"

    return StreamingResponse(stream(), media_type="text/event-stream")


@api.post("/jobs/{job_id}/cancel")
def cancel(job: OwnJob) -> dict[str, Any]:
    job.cancel()
    return describe(job.info())
