"""The parts of a client: its nodes, and the connections and threads that it has in each process and asyncio loop."""

from __future__ import annotations

import asyncio
import functools
import os

from ._background import Workers, call_in_thread, is_background
from ._connections import Connections
from ._keeper import Keeper
from ._nodes import Nodes
from ._tasks import Tasks
from ._threads import Http, Threads


class Local:
    """The connections and threads of a client in one process. A forked child gets its own."""

    def __init__(self, nodes: Nodes, own: Http | None) -> None:
        self.process = os.getpid()
        self.threads = Threads(nodes, own or Connections(), has_turns=True)
        # Background jobs have their own connections and need no turns, so that the program's calls cannot delay them.
        self.background = Threads(nodes, own or Connections())
        self.keeper = Keeper(nodes, self.background)
        self.observations = Workers(1, functools.partial(call_in_thread, "palisade-observer"))

    def close(self) -> None:
        self.threads.close()
        self.background.close()


class Cluster:
    def __init__(self, nodes: Nodes, is_async: bool) -> None:
        self.nodes, blocking, own_async = nodes, None, None
        if nodes.route.transport is not None:
            from ._own_transport import wrap_transport  # Other programs need not wait for the import of httpx.

            blocking, own_async = wrap_transport(nodes.route.transport, is_async)
        # With a transport of both kinds, background jobs do not depend on an asyncio loop.
        self._own, self._own_async = blocking or own_async, own_async
        self._local = Local(nodes, self._own)
        self._tasks: dict[asyncio.AbstractEventLoop, Tasks] = {}

    @property
    def local(self) -> Local:
        if self._local.process != os.getpid():
            inherited, self._local = self._local, Local(self.nodes, self._own)
            inherited.close()  # This closes only the child's copies of the parent's sockets.
        return self._local

    def threads(self) -> Threads:
        """Makes the blocking calls of the program."""
        if is_background():
            raise RuntimeError("a finalizer cannot wait for the cluster: it may run in any thread")
        return self.local.threads

    def tasks(self) -> Tasks:
        """Makes the calls of the running loop."""
        loop, background = asyncio.get_running_loop(), self.local.background
        found = self._tasks.get(loop)
        # A forked child may go on with its parent's loop, but not with its connections.
        if found is None or found.background is not background:
            # Forget the loops that are closed, because a program can call `asyncio.run` many times.
            self._tasks = {other: tasks for other, tasks in list(self._tasks.items()) if not other.is_closed()}
            found = self._tasks[loop] = Tasks(self.nodes, self._own_async, background)
        return found
