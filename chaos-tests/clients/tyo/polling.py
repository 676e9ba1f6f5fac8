"""An Engine.IO 4 long-polling client."""

import json
from http.client import HTTPConnection
from typing import Any

import websocket
from tyo_socket import WAIT_SECONDS


class PollingSocket:
    def __init__(self, port: int) -> None:
        self.port, self.path = port, "/socket.io/?EIO=4"
        self.connection: Any = None
        self.packets: list[str] = []
        self.path += "&sid=" + json.loads(self.request("GET")[1:])["sid"]
        self.send("40")
        self.take("40")

    def request(self, method: str, body: str = "") -> str:
        connection = HTTPConnection("127.0.0.1", self.port, timeout=WAIT_SECONDS)
        connection.request(method, self.path + "&transport=polling", body.encode())
        response = connection.getresponse()
        assert response.status == 200, response.read()
        return response.read().decode()

    def send(self, packet: str) -> None:
        if self.connection:
            self.connection.send(packet)
        else:
            self.request("POST", packet)

    def take(self, prefix: str) -> Any:
        """Skips to the next packet of this type."""
        while True:
            if not self.packets:
                self.packets = (self.connection.recv() if self.connection else self.request("GET")).split("\x1e")
            packet = self.packets.pop(0)
            if packet == "2":
                self.send("3")
            elif packet.startswith(prefix):
                return json.loads(packet.removeprefix(prefix))

    def upgrade(self) -> None:
        url = f"ws://127.0.0.1:{self.port}{self.path}&transport=websocket"
        self.connection = websocket.create_connection(url, timeout=WAIT_SECONDS)
        self.send("2probe")
        assert self.connection.recv() == "3probe"
        self.send("5")
