"""One HTTP/1.1 POST on a connected socket.

`http.client` writes the head and the body separately, and parses headers as email, which costs more CPU than
the rest of a send.
"""

from __future__ import annotations

import socket
from collections.abc import Mapping
from dataclasses import dataclass
from typing import BinaryIO

_LINE_BYTES_MAX = 64 << 10
_HEADERS_MAX = 100
_BODY_BYTES_MAX = 64 << 20


@dataclass(slots=True)
class Response:
    status: int
    headers: dict[str, str]
    """Names and values are in lower case."""
    content: bytes
    is_reusable: bool


def post(sock: socket.socket, target: str, headers: Mapping[str, str], body: bytes) -> Response:
    """The caller has escaped the target and the headers. Raises `ValueError` for an invalid response."""
    lines = "".join([f"{name}: {value}\r\n" for name, value in headers.items()])
    sock.sendall(f"POST {target} HTTP/1.1\r\n{lines}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    with sock.makefile("rb") as reader:
        version, status, *_ = _line(reader).split()
        fields = _headers(reader)
        is_reusable = version == "http/1.1" and "close" not in fields.get("connection", "")
        if "chunked" in fields.get("transfer-encoding", ""):
            content = _chunks(reader)
        elif "content-length" in fields:
            content = _exactly(reader, int(fields["content-length"]), _BODY_BYTES_MAX)
        else:
            content = b"" if status == "204" else reader.read(_BODY_BYTES_MAX)
            is_reusable = False
    return Response(int(status), fields, content, is_reusable)


def _line(reader: BinaryIO) -> str:
    line = reader.readline(_LINE_BYTES_MAX)
    if not line.endswith(b"\n"):
        raise ValueError("a line is incomplete or too long")
    return line.decode("latin-1").strip().lower()


def _headers(reader: BinaryIO) -> dict[str, str]:
    fields: dict[str, str] = {}
    for _ in range(_HEADERS_MAX):
        if not (line := _line(reader)):
            return fields
        name, _colon, value = line.partition(":")
        fields[name] = value.strip()
    raise ValueError("too many headers")


def _chunks(reader: BinaryIO) -> bytes:
    content = bytearray()
    while size := int(_line(reader).partition(";")[0], 16):
        content += _exactly(reader, size, _BODY_BYTES_MAX - len(content))
        _line(reader)
    _headers(reader)
    return bytes(content)


def _exactly(reader: BinaryIO, size: int, size_max: int) -> bytes:
    if not 0 <= size <= size_max or len(content := reader.read(size)) < size:
        raise ValueError("the body is incomplete or too long")
    return content
