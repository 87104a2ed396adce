"""Single requests on loopback, which set up and inspect a cluster. The load comes from the generator."""

import json
import socket
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPException, HTTPMessage
from typing import Any, BinaryIO

from errors import CompareError

HOST = "127.0.0.1"
TIMEOUT_SECONDS = 10


@dataclass(frozen=True)
class Response:
    headers: HTTPMessage
    body: bytes

    def json(self) -> Any:
        return json.loads(self.body)

    def json_lines(self) -> list[Any]:
        return [json.loads(line) for line in self.body.splitlines()]


def http(method: str, port: int, path: str, body: object = None) -> Response:
    headers = {"content-type": "application/json", "accept": "application/json"}
    try:
        with closing(HTTPConnection(HOST, port, timeout=TIMEOUT_SECONDS)) as connection:
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            response = connection.getresponse()
            content = response.read()
    except (OSError, HTTPException) as error:
        raise CompareError(f"{method} {path} on port {port} failed: {error}") from error
    if response.status // 100 != 2:
        raise CompareError(f"{method} {path} on port {port} returned {response.status}: {content[:200]!r}")
    return Response(response.headers, content)


def resp(port: int, *words: str) -> Any:
    """Sends one command in Valkey's protocol."""
    command = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
    try:
        with socket.create_connection((HOST, port), TIMEOUT_SECONDS) as connection, connection.makefile("rb") as reply:
            connection.sendall(command.encode())
            return read_resp(reply)
    except OSError as error:
        raise CompareError(f"{words[0]} on port {port} failed: {error}") from error


def read_resp(reply: BinaryIO) -> Any:
    kind = reply.read(1)
    text = reply.readline().decode().rstrip()
    match kind:
        case b"*":
            return [read_resp(reply) for _ in range(int(text))]
        case b"$":
            return None if text == "-1" else reply.read(int(text) + 2).decode().removesuffix("\r\n")
        case b"+" | b":":
            return text
        case _:
            raise OSError(text or "the connection was closed")
