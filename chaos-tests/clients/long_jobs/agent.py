# mypy: allow-untyped-decorators
"""The job of `scenario.py`. As a program, it is the relay to the browser."""

import json
import os
import time
from pathlib import Path

from aiohttp import web

import laneway


def note(event: str, step: int) -> None:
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


@laneway.Client().message_queue("agents").job
def answer(job: laneway.Job) -> None:
    for step in range(10):
        square = job.memo(f"step {step}", call, job, step)
        note("stored", step)
        for number in range(100):
            job.emit(f"{square}+{number} ")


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
