"""Thousands of waiting consumers in one thread, each on a connection of its own."""

import json
import socket
import struct
from http.client import HTTPResponse
from urllib.parse import quote

from .nodes import Node

TOPIC = "idle"
WAIT_MS = 60_000

CONNECT, DECLARE, SUB, ACK, PING, ERR, OK, MSG, PULL, NOTICE, CONTROL_ACK = 1, 2, 4, 5, 7, 8, 9, 10, 11, 13, 14
REVOKE = 1


class WireConsumer:
    def __init__(self, node: Node, *, is_exclusive: bool, pulls: bool) -> None:
        self.socket = socket.create_connection(("127.0.0.1", node.ports["client"]))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.pulls = pulls
        self.member = b""

        self._send(CONNECT, struct.pack(">BHHIB", 1, 0, 0, 0, 0))
        self._send(DECLARE, struct.pack(">H", len(TOPIC)) + TOPIC.encode() + bytes(8))
        self.handle_input()
        self.handle_input()

        options = b'{"session_ms":600000}'
        credit = 0 if pulls else 1
        fields = struct.pack(">H1sHHBHIHI", 1, b"g", 1, 0xFFFF, 0, credit, 1 << 20, not is_exclusive, len(options))
        self._send(SUB, fields + options)
        self.handle_input()

    def handle_input(self) -> bool:
        """Handles one frame. Returns whether it confirms an ack."""
        length, op = struct.unpack(">IB", self.socket.recv(5, socket.MSG_WAITALL))
        payload = self.socket.recv(length - 1, socket.MSG_WAITALL)
        assert op != ERR, payload
        confirmed = payload[0] if op == OK else None

        if op == MSG:
            self._send(ACK, payload[:22] + bytes(10))
        if op == NOTICE and payload[8] == REVOKE:
            self._send(CONTROL_ACK, payload[:27] + bytes(1))
        if confirmed == SUB:
            self.member = payload[5:23]
        if confirmed in (SUB, PULL) and self.pulls:
            self._send(PULL, self.member + struct.pack(">HHIHI", 0, 1, 0, WAIT_MS, 0))
        return confirmed == ACK

    def ping(self) -> None:
        self._send(PING, b"")

    def _send(self, op: int, payload: bytes) -> None:
        self.socket.sendall(struct.pack(">IB", len(payload) + 1, op) + payload)


class HttpConsumer:
    def __init__(self, node: Node) -> None:
        self.socket = socket.create_connection(("127.0.0.1", node.ports["http"]))
        self._poll()

    def handle_input(self) -> bool:
        """Handles the end of a long poll, and starts the next. Returns whether a message was acked."""
        message = self._response()
        if message:
            self._send("POST", f"ack?receipt_handle={quote(json.loads(message)['receipt_handle'])}")
            self._response()

        self._poll()
        return bool(message)

    def _poll(self) -> None:
        self._send("GET", f"consume?wait={WAIT_MS}ms")

    def _send(self, method: str, route: str) -> None:
        headers = "Host: 127.0.0.1\r\nX-Narad-Client: bench\r\nContent-Length: 0\r\n"
        self.socket.sendall(f"{method} /v1/topics/{TOPIC}/{route} HTTP/1.1\r\n{headers}\r\n".encode())

    def _response(self) -> bytes:
        response = HTTPResponse(self.socket)
        response.begin()
        body = response.read()
        assert response.status < 300, body
        return body
