"""For mypy: what `info` and the like return passes for a plain dict, and for its type in `api`."""

from collections.abc import Iterator
from typing import Any

import laneway
from laneway import api


def as_plain_dicts(client: laneway.Client, key: str) -> list[dict[str, Any]]:
    info, job = client.message_queue("q").info(), client.job("id").status()
    print(info["approximate"]["visible"] + 1, info["redrive"][key], job["error"].upper(), job.pop("id"))
    info["note"] = "mine"
    steps: list[dict[str, Any]] = client.workflow_handle("id").wait()["steps"]
    topics: list[dict[str, Any]] = client.topics()
    return [info, info["approximate"], client.lane_queue("q").info(), *steps, *topics]


async def as_plain_dicts_with_asyncio(client: laneway.AsyncClient) -> dict[str, Any] | None:
    print((await client.message_queue("q").info())["approximate"]["visible"])
    return await client.find_message("id") or await client.schedule("s").info()


def as_api_types(client: laneway.Client) -> tuple[api.Queue, list[api.Topic], Iterator[api.Job]]:
    return client.message_queue("q").info(), client.topics(), client.jobs()


def as_a_list_of_api_types(client: laneway.Client) -> list[api.Job]:
    return list(client.jobs())


def with_typed_fields(client: laneway.Client) -> int:
    if counts := client.message_queue("q").info()["approximate"]:
        return counts["visible"]
    return client.job("id").status()["attempts"]


def in_inferred_containers(
    client: laneway.Client,
) -> tuple[list[api.Job], list[dict[str, Any]], dict[str, api.Queue], list[api.JobAttempt]]:
    jobs = list(client.jobs())
    queues = {name: client.message_queue(name).info() for name in "ab"}
    attempts = list(jobs[0]["timeline"])
    print(jobs[0]["attempts"] + "text")  # type: ignore[operator]
    return jobs, jobs, queues, attempts


async def with_memos(job: laneway.Job, other: laneway.AsyncJob) -> list[int]:
    async def count(text: str) -> int:
        return len(text)

    job.memo("wrong", count, 1).close()  # type: ignore[arg-type]
    return [job.memo("a", len, ""), await job.memo("b", count, ""), await other.memo("c", count, text="")]


async def with_awaited_jobs(
    client: laneway.Client, other: laneway.AsyncClient
) -> tuple[list[int], list[int]]:
    @client.message_queue("q").job
    def count(job: laneway.Job, text: str) -> int:
        return len(text)

    @other.message_queue("q").job
    async def measure(job: laneway.AsyncJob, text: str) -> int:
        return len(text)

    count.send_and_wait(1)  # type: ignore[arg-type]
    (await measure.send_and_wait("")).upper()  # type: ignore[attr-defined]
    return [count.options(wait_timeout=5).send_and_wait(text="")], [await measure.send_and_wait("")]


async def with_waits(job: laneway.Job, other: laneway.AsyncJob, call: laneway.JobCall) -> list[Any]:
    job.child("wrong", "read")  # type: ignore[arg-type]
    await other.sleep("nap", 1)
    return [job.wait_for("a", 60, default=None), *job.children("b", [call]), await other.child("c", call)]
