"""Controls the faults and the clock of a running `laneway dev`."""

from __future__ import annotations

import http.client
import json
import math
from contextlib import closing
from datetime import timedelta
from typing import Any

from . import _durations

_FAULTS_PATH = "/admin/v1/dev/faults"
_TIMEOUT_SECONDS = 60
_LISTED_MAX = 50


class DevBroker(str):
    """The URL of a test's broker, with methods that control it."""

    urls: list[str]
    """The URLs of all its nodes."""
    has_had_faults = False

    def advance(self, duration: float | timedelta) -> None:
        """Moves the broker's clock on, and returns once what became due has been released."""
        seconds = _durations.seconds(duration)
        if not 0 <= seconds < math.inf:
            raise ValueError(f"the clock can only move forward, not by {duration!r}")
        self._request("POST", "/admin/v1/dev/advance", {"ms": math.ceil(seconds * 1000)})

    def set_faults(self, faults: str, *, seed: int | None = None) -> None:
        """Replaces the faults, with a list such as `repeat=1,slow`, `all` or `none`."""
        self._request("PUT", _FAULTS_PATH, {"faults": faults, "seed": seed})
        self.has_had_faults = True

    def kill_leader(self) -> str:
        """Makes one node the leader of all partitions, kills it, and returns its URL. It needs `nodes=3`.

        That node is never the one at this broker's own URL, and stays down until `heal`.
        """
        return self._begin_outage("kill")

    def freeze_leader(self) -> str:
        """Like `kill_leader`, but it pauses the process, so its connections stay open and silent."""
        return self._begin_outage("freeze")

    def cut_off_leader(self) -> str:
        """Like `kill_leader`, but the node only loses the other nodes. Clients still reach it."""
        return self._begin_outage("cut-off")

    def heal(self) -> None:
        """Brings that node back, and returns once the cluster has recovered."""
        self._request("POST", "/admin/v1/dev/heal", {})

    def _begin_outage(self, fault: str) -> str:
        node: int = self._request("POST", "/admin/v1/dev/outage", {"fault": fault})["node"]
        self.has_had_faults = True
        return self.urls[node - 1]

    def check_faults(self) -> None:
        """Raises `AssertionError` if a fault that was asked for never happened. The fixtures call this."""
        if self.has_had_faults and (missed := self._request("GET", _FAULTS_PATH).get("missed")):
            raise AssertionError(f"{missed} To allow this, pass require_faults=False.")

    def faults(self) -> list[dict[str, Any]]:
        """The latest 1,000 faults that happened, each with its `fault`, `queue`, `message` and `detail`."""
        return list(self._request("GET", _FAULTS_PATH)["events"])

    def report(self) -> str:
        """The seed and the latest faults, as a failed test prints them."""
        try:
            report = self._request("GET", _FAULTS_PATH)
        except (OSError, http.client.HTTPException) as error:
            return f"cannot list the broker's faults: {error}"
        events = report["events"][-_LISTED_MAX:]
        settings = f"faults={report['faults'] or 'none'!r}, seed={report['seed']}"
        lines = [f"{settings}: {report['total']} happened, and the last {len(events)} follow"]
        for event in events:
            subject = "".join(f", {field} {event[field]!r}" for field in ("queue", "message") if event[field])
            lines.append(f"{event['fault']}{subject}: {event['detail']}")
        return "\n".join(lines)

    def _request(self, method: str, path: str, body: object = None) -> Any:
        for url in self.urls:
            address = url.removeprefix("http://")
            with closing(http.client.HTTPConnection(address, timeout=_TIMEOUT_SECONDS)) as connection:
                try:
                    connection.request(method, path, None if body is None else json.dumps(body))
                    response = connection.getresponse()
                    reply = json.load(response)
                except ConnectionError as error:
                    # A node may have been killed. An advance that reached it must not be repeated.
                    may_repeat = method != "POST" or isinstance(error, ConnectionRefusedError)
                    if may_repeat and url != self.urls[-1]:
                        continue
                    raise
            if response.status == 200:
                return reply
            raise (ValueError if response.status == 400 else RuntimeError)(reply["error"])
