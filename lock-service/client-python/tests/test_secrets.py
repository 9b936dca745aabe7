"""No printed object, and no crash report, shows an access token, a lease secret or a password."""

from __future__ import annotations

import asyncio
import base64
import gc
import importlib.util
import os
import pickle
import signal
import sys
import threading
import traceback
import unittest
from collections.abc import Callable
from typing import Any
from unittest import mock

import httpx

import palisade
from cluster import PATIENCE, eventually
from palisade import _delivery, _keeper
from test_retries import GRANT, STILL_WAITING, Nodes, Request

TOKEN = os.urandom(16).hex()
LOGIN = base64.b64encode(f"me:{TOKEN}".encode()).decode()


class SoftLimit(BaseException):
    pass


def crash_report(call: Callable[[], object]) -> str:
    """Returns the call's exception with the variables of all frames, even of a suppressed context."""
    try:
        call()
    except BaseException as caught:
        error: BaseException | None = caught
    else:
        return ""
    parts: list[object] = []
    if importlib.util.find_spec("sentry_sdk"):  # Only the environment of the tools has it.
        from sentry_sdk.utils import event_from_exception

        parts.append(event_from_exception(error)[0])
    while error is not None:
        parts += [error, str(error), vars(error), pickle.dumps(error)]
        parts += [frame.f_locals for frame, _ in traceback.walk_tb(error.__traceback__)]
        error = error.__cause__ or error.__context__
    return repr(parts)


def raised_by(call: Callable[[], object]) -> Any:
    """Unlike `assertRaises`, this keeps the traceback."""
    try:
        call()
    except BaseException as error:
        return error
    raise AssertionError("the call has succeeded")


def last_frame(error: BaseException) -> Any:
    return [frame for frame, _ in traceback.walk_tb(error.__traceback__)][-1]


def attributes(value: Any, depth: int = 4) -> list[object]:
    parts = getattr(value, "__dict__", {}).values() if depth and not callable(value) else ()
    return [repr(value), *(attributes(part, depth - 1) for part in list(parts))]


class Secrets(unittest.TestCase):
    def setUp(self) -> None:
        self.on_wait: Callable[[], Any] = lambda: (200, GRANT)
        self.nodes = Nodes(self, 1, self.answer)
        others = _keeper._keepers.copy()
        self.addCleanup(
            eventually, "all leases have ended", lambda: not any(it.leases for it in _keeper._keepers - others)
        )
        self.addCleanup(gc.collect)

    def answer(self, _: int, path: str, body: Request) -> Any:
        if path != "/v1/acquire":
            return 200, GRANT
        return self.on_wait() if self.nodes.bodies(path).count(body) > 1 else STILL_WAITING

    def client(self, kind: Any = palisade.Client, **options: Any) -> Any:
        return kind(self.nodes.urls, token=TOKEN, headers={"x-gateway": TOKEN}, **{"timeout": PATIENCE, **options})

    def assert_clean(self, text: str, expected: str) -> None:
        self.assertIn(expected, text)
        for secret in {TOKEN, LOGIN, *(body.get("lease", TOKEN) for *_, body in list(self.nodes.requests))}:
            self.assertEqual(text.partition(secret)[0][-300:] if secret in text else None, None)

    def test_printed_clients_and_locks(self) -> None:
        client = self.client()
        with client.lock("a") as lock:
            for each in (client, lock, self.client(proxy=f"http://me:{TOKEN}@127.0.0.1:1")):
                self.assert_clean(f"{each} {attributes(each)}", "<secret>")
                self.assert_clean(crash_report(lambda each=each: pickle.dumps(each)), "Error")

    def test_reports_of_failed_waits(self) -> None:
        for response in ((403, {"code": "forbidden"}), None):
            self.on_wait = lambda response=response: response
            for transport in (None, httpx.HTTPTransport()):
                lock = self.client(timeout=1, transport=transport).lock("a", timeout=0.5)
                self.assert_clean(crash_report(lock.acquire), "palisade")
            lock = self.client(palisade.AsyncClient, timeout=1).lock("a", timeout=0.5)
            self.assert_clean(crash_report(lambda lock=lock: asyncio.run(lock.acquire())), "palisade")

    def test_report_of_a_wait_that_a_signal_interrupts(self) -> None:
        def send_signal() -> None:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            has_ended.wait(PATIENCE)

        def dump_and_interrupt(_: int, frame: Any) -> None:
            ours = [
                each for each, _ in traceback.walk_stack(frame) if each.f_globals["__name__"].startswith("palisade")
            ]
            raise SoftLimit(repr([each.f_locals for each in ours]))

        has_ended, self.on_wait = threading.Event(), send_signal
        self.addCleanup(has_ended.set)
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, dump_and_interrupt))
        self.assert_clean(crash_report(self.client().lock("a", ttl=600).acquire), "SoftLimit")

    def test_error_of_a_signal_handler_keeps_its_frames_variables_and_context(self) -> None:
        def send_signal() -> None:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)
            has_ended.wait(PATIENCE)

        def save(page: int) -> None:
            raise OSError

        def handle(*_: object) -> None:
            page = 7
            try:
                save(page)
            except OSError:
                raise kind from None

        has_ended, self.on_wait = threading.Event(), send_signal
        self.addCleanup(has_ended.set)
        self.addCleanup(signal.signal, signal.SIGUSR1, signal.signal(signal.SIGUSR1, handle))
        for kind in (KeyError, TimeoutError, palisade.Stopped):
            with self.subTest(kind):
                error = raised_by(self.client().lock("a", ttl=600).acquire)
                self.assertIs(type(error), kind)
                for each, function in ((error, handle), (error.__context__, save)):
                    self.assertIs(last_frame(each).f_code, function.__code__)
                    self.assertEqual(last_frame(each).f_locals["page"], 7)
                self.assert_clean(crash_report(mock.Mock(side_effect=error)), kind.__name__)

    def test_bug_in_a_request_keeps_its_location_and_context(self) -> None:
        def parse(_: object, status: int, body: bytearray) -> None:
            try:
                raise KeyError
            except KeyError:
                raise ZeroDivisionError  # noqa: B904

        blocking, in_task = self.client().lock("a"), self.client(palisade.AsyncClient).lock("a")
        for call in (blocking.acquire, lambda: asyncio.run(in_task.acquire())):
            with mock.patch.object(_delivery.Delivery, "parse", parse):
                error = raised_by(call)
            self.assertIs(last_frame(error).f_code, parse.__code__)
            self.assertIsInstance(error.__context__, KeyError)
            self.assert_clean(crash_report(mock.Mock(side_effect=error)), "ZeroDivisionError")

    def test_report_of_an_interruption_in_any_function(self) -> None:
        def interrupt_new_function(frame: Any, event: str, _: object) -> None:
            is_in_request = frame.f_globals["__name__"].startswith(("palisade.", "json"))
            if is_in_request and event == "call" and frame.f_code not in seen:
                seen.add(frame.f_code)
                raise SoftLimit

        def use() -> None:
            sys.setprofile(interrupt_new_function)
            try:
                with palisade.Client(self.nodes.urls, token=TOKEN, timeout=PATIENCE).lock("a", ttl=600):
                    pass
            finally:
                sys.setprofile(None)

        # Nothing can remove the arguments before the first line of the constructor has run.
        seen, count = {palisade.Client.__init__.__code__}, 0
        while count < len(seen):
            count = len(seen)
            self.assert_clean(crash_report(use), "")
        self.assertLessEqual(
            {"_encode_head", "on_headers_complete", "record_grant", "_end_requests"}, {code.co_name for code in seen}
        )

    def test_reports_of_wrong_settings(self) -> None:
        for create in (
            lambda: palisade.Client("ftp://a", token=TOKEN),
            lambda: palisade.Client("a", TOKEN),
            lambda: palisade.Client("a", token=f"Bearer {TOKEN}"),
            lambda: palisade.Client("a", token=TOKEN.encode()),
            lambda: palisade.Client(host="a", password=TOKEN),
            lambda: palisade.Client(f"http://me:{TOKEN},x@a"),
            lambda: palisade.Client(f"http://a?token={TOKEN}"),
            lambda: palisade.AsyncClient("a", proxy=f"http://me:{TOKEN}@a:x"),
            lambda: palisade.AsyncClient("a", headers={"host": TOKEN}),
        ):
            self.assert_clean(crash_report(create), "Error")

    def test_exception_of_the_application_stays_in_the_chain(self) -> None:
        nodes = Nodes(self, 1, lambda *_: (403, {"code": "forbidden"}))
        try:
            raise KeyError
        except KeyError as outer:
            with self.assertRaises(palisade.Refused) as caught:
                palisade.Client(nodes.urls, timeout=PATIENCE).holders("a")
            self.assertIs(caught.exception.__context__, outer)
