# mypy: allow-untyped-decorators
"""The jobs of `scenario.py`. As a program, it is the relay to the browser."""

import json
import os
import time
from pathlib import Path

from aiohttp import web

import laneway

agents = laneway.Client().message_queue("agents")


def note(event: str, step: object) -> None:
    with open("calls", "a") as file:
        file.write(f"{event} {step}\n")


def call(job: laneway.Job, step: int) -> int:
    note("called", step)
    for number in range(400):
        job.emit(f"{step}.{number}é ")
        time.sleep(0.005)
        while number == 200 and Path(f"hold-{step}").exists() and not job.cancelled:
            time.sleep(0.02)
    return step * step


@agents.job
def answer(job: laneway.Job) -> None:
    for step in range(10):
        square = job.memo(f"step {step}", call, job, step)
        note("stored", step)
        for number in range(100):
            job.emit(f"{square}+{number} ")


def plan(job: laneway.Job, question: str) -> list[str]:
    note("planned", question)
    urls = [f"{question}-{number}" for number in range(10)]
    for url in urls:
        job.emit(f"{url}? ")
    return urls


def summarize(job: laneway.Job, pages: list[str]) -> str:
    for page in pages:
        job.emit(f"{page}! ")
    return " ".join(pages)


@agents.job
def fetch(job: laneway.Job, url: str) -> str:
    note("fetch", f"{url} {job.id}")
    if url.startswith("endless"):
        job.wait_for("never")
    return url.upper()


@agents.job
def read(job: laneway.Job, url: str) -> str:
    note("read", f"{url} {job.id}")
    job.wait_for("go")
    return str(job.child("fetch", fetch.call(url=url)))


@agents.job
def research(job: laneway.Job, question: str) -> str:
    urls = job.memo("plan", plan, job, question)
    if not job.wait_for("approval", timeout=3 * 86_400, default=False):
        return "declined"
    try:
        pages = job.children("read", [read.call(url=url) for url in urls])
    finally:
        while Path("hold-children").exists():
            time.sleep(0.02)
    job.wait_for("publish")
    answer: str = job.memo("answer", summarize, job, pages)
    return answer


async def relay(request: web.Request) -> web.StreamResponse:
    response = web.StreamResponse(
        headers={"Content-Type": "text/event-stream", "Access-Control-Allow-Origin": "*"}
    )
    await response.prepare(request)
    async with laneway.AsyncClient() as client:
        async for event in client.job(request.match_info["id"]).follow(request.headers.get("Last-Event-ID")):
            if event.kind != "log":
                data = json.dumps({"kind": event.kind, "value": event.value, "state": event.state})
                await response.write(f"id: {event.id}\ndata: {data}\n\n".encode())
    return response


if __name__ == "__main__":
    application = web.Application()
    application.router.add_get("/jobs/{id}/events", relay)
    web.run_app(application, host="127.0.0.1", port=int(os.environ["RELAY_PORT"]))
