"""How the bytes of a connection become a response. tests/clients/protocol has the forms that all clients read."""

from __future__ import annotations

import gzip
import unittest
from unittest import mock

import palisade
from palisade import _delivery, _exchange, _nodes, _request

OK, BODY = b"HTTP/1.1 200 OK\r\n", b'{"lock": "a", "holders": [], "position": "1.0"}'
SIZED = b"content-length: %d\r\n\r\n%s" % (len(BODY), BODY)
PACKED = gzip.compress(BODY)
CHUNKED = b"transfer-encoding: chunked\r\n\r\n%x\r\n%s\r\n" % (len(PACKED), PACKED)


def read(data: bytes, size: int) -> _exchange.Exchange:
    """The connection delivers `size` bytes at a time, and then ends."""
    nodes = palisade.Client("127.0.0.1")._cluster.nodes
    exchange = _exchange.Exchange(_delivery.Delivery(nodes, nodes.all[0], _request.Request("/v1/locks?name=a"), {}, 1))
    while not exchange.is_done:
        exchange.feed(data[:size])
        data = data[size:]
    return exchange


class Responses(unittest.TestCase):
    def test_response_is_read_however_it_is_split(self) -> None:
        for data, is_reusable in (
            (OK + SIZED, True),
            ((OK + SIZED).replace(b"\r\n", b"\n"), True),
            (b"HTTP/1.1 103 Hints\r\ncontent-encoding: gzip\r\n\r\n" + OK + SIZED, True),
            (OK + b"Content-Encoding: GZIP \r\n" + CHUNKED + b"0\r\n\r\n", True),
            (OK + b"connection: close\r\n" + SIZED, False),
            (OK + b"\r\n" + BODY, False),
        ):
            for size in (1, 7, len(data)):
                with self.subTest(data, size=size):
                    exchange = read(data, size)
                    self.assertEqual(exchange.response().reply["holders"], [])
                    self.assertEqual(exchange.is_reusable, is_reusable)

    def test_faulty_response_is_no_answer(self) -> None:
        for data, reason in (
            (b"", "closed"),
            (OK + SIZED[:-1], "closed"),
            (OK + CHUNKED, "closed"),
            (b"\x15\x03\x03\x00\x02", "not HTTP"),
            (OK + b"content-length: 1\r\n" + SIZED, "not HTTP"),
            (2 * (OK + SIZED), "second response"),
            (OK + b"content-encoding: gzip\r\n" + SIZED, "decompressing"),
            (OK + b"a: " + b"b" * _exchange.MAX_HEAD, "too long"),
        ):
            with self.subTest(data[:99]), self.assertRaisesRegex(_nodes.NoAnswer, reason) as raised:
                read(data, _exchange.READ_SIZE)
            self.assertTrue(raised.exception.maybe_arrived)

    def test_interruption_inside_the_parser_reaches_the_caller(self) -> None:
        for callback in ("on_message_begin", "on_headers_complete", "on_message_complete"):
            interrupt = mock.patch.object(_exchange._Parser, callback, side_effect=KeyboardInterrupt)
            with self.subTest(callback), interrupt, self.assertRaises(KeyboardInterrupt):
                read(OK + SIZED, _exchange.READ_SIZE)
