"""Loads of jobs with output: thousands of followers, and a very small node that restarts."""

import contextlib
import json
import re
import socket
from typing import Any

from client import Connection, Request, require, wait_until
from judge import Neighbour, Run
from node import Node, cluster
from scenarios import batch, push

QUEUE = "/v1/queues/jobs"
FOLLOWERS_MIN = 5000


def post(node: Node, path: str, body: object) -> Any:
    return node.call(f"POST {path}", json.dumps(body).encode()).json()


def settle(node: Node, action: str, jobs: list[Any], **fields: object) -> None:
    items = [{"receipt": job["receipt"], **fields} for job in jobs]

    def is_done() -> bool:
        results = post(node, f"{QUEUE}/{action}", {"receipts": items})["results"]
        failed = [(item, result["error"]) for item, result in zip(items, results) if "error" in result]
        require(all(error["retryable"] for _, error in failed), f"{action} got {failed[:1]}")
        items[:] = [item for item, _ in failed]
        return not items

    wait_until(f"each {action} is stored", is_done)


def start_jobs(node: Node, count: int = 100) -> list[Any]:
    """Each of them is running, and has emitted once."""
    post(node, f"{QUEUE}/messages", {"messages": [{"body": "{}", "keep": "1h"}] * count})
    jobs: list[Any] = []
    while len(jobs) < count:
        receive = {"maxMessages": count - len(jobs), "visibilityTimeout": 7200, "waitTime": 1}
        jobs += post(node, f"{QUEUE}/receive", receive)["messages"]
    settle(node, "append", jobs, at=0, output=[{"value": "first"}])
    return jobs


def follow_until_refused(node: Node, jobs: list[Any], stack: contextlib.ExitStack) -> list[Connection]:
    followers: list[Connection] = []
    while True:
        follower = Connection(node.port)
        stack.enter_context(follower.socket)
        follower.send(Request(f"GET /v1/jobs/{jobs[len(followers) % len(jobs)]['job']['id']}/events"))
        head = follower.socket.recv(len(b"HTTP/1.1 200"), socket.MSG_WAITALL | socket.MSG_PEEK)
        if not head.endswith(b"200"):
            refusal = follower.receive()
            is_named = refusal.is_refusal and b"followers" in refusal.body
            require(is_named, f"follower {len(followers)} got {refusal}")
            return followers
        followers.append(follower)


def many_followers(run: Run) -> None:
    # Under a low limit of open files, the tyo-mq port would otherwise get most of them.
    settings = "tyo.connections_max = 100\n"
    with cluster(run.broker, 512, settings=settings) as (node,), contextlib.ExitStack() as stack:
        neighbour = Neighbour(node)
        post(node, "/v1/queues", {"name": "jobs"})
        jobs = start_jobs(node)
        with run.step("followers until one is refused", [node], neighbour) as step:
            before_mib, _ = node.usage()
            followers = follow_until_refused(node, jobs, stack)
            for follower in followers:
                follower.read_until(b'"first"')
            grown_kib = (node.usage()[0] - before_mib) * 1024
            charged_kib = node.metrics()['memory_bytes{kind="readers"}'] / 1024
            step.note = f"{len(followers)} followers of {grown_kib / len(followers):.1f} KiB"
            require(len(followers) >= FOLLOWERS_MIN, f"the node holds only {len(followers)}")
            require(grown_kib <= charged_kib, f"they take {grown_kib} KiB, and are charged {charged_kib}")
        with run.step("all wake at once, beside a sender and a new worker", [node], neighbour):
            settle(node, "append", jobs, at=1, output=[{"value": "v" * 15_000}])
            settle(node, "ack", jobs, result="r" * 30_000 + "THE END")
            for line, body in [
                ("POST /v1/queues/other/jobs", b'{"name":"n"}'),
                ("POST /v1/queues/other/receive", b"{}"),
            ]:
                response = node.exchange(Request(line, body))
                require(response.ok, f"{line} got {response}")
            for follower in followers:
                follower.read_until(b"THE END")


def restart(node: Node) -> None:
    node.kill()
    node.start()
    node.wait_until_ready()


def fill_log(node: Node) -> None:
    """Writes until the node has moved the oldest payloads to backlog files."""
    data = node.log.with_name("data-1")
    while not any(data.rglob("*.backlog")):
        for _ in range(16):
            push(node, batch(16))


def emit_once(node: Node, finishes: bool) -> tuple[int, list[Any]]:
    """Runs 50,000 jobs, or as many as the node holds. Returns their number and those that still run."""
    count = 0
    running: list[Any] = []
    while count < 50_000 and (finishes or node.fullness() < 0.85):
        wait_until("finished jobs leave memory", lambda: not finishes or node.fullness() < 0.85)
        for _ in range(5):
            jobs = start_jobs(node)
            count += len(jobs)
            if finishes:
                settle(node, "ack", jobs)
            else:
                running += jobs
    return count, running


def small_node(run: Run) -> None:
    for name, finishes in [("finished", True), ("running", False)]:
        if not re.search(run.only, name):
            continue
        with cluster(run.broker, 64) as (node,):
            post(node, "/v1/queues", {"name": "jobs"})
            with run.step(f"{name} jobs that emit once", [node], None) as step:
                count, running = emit_once(node, finishes)
                step.note = f"{count:,} jobs"
            with run.step("their output leaves the log", [node], None):
                fill_log(node)
            with run.step("a restart", [node], None):
                restart(node)
            if running:
                with run.step("they finish", [node], None):
                    for at in range(0, len(running), 100):
                        settle(node, "ack", running[at : at + 100])
                    wait_until("they have left memory", lambda: node.fullness() < 0.3)
