"""Lets you test code that uses locks: with `FakeCluster` in memory, or with a real `TestNode`.

For pytest, `pytest_plugins = ["palisade.testing.fixtures"]` in `conftest.py` provides both as fixtures.
"""

from ._fake import FakeCluster
from ._node import TestNode

__all__ = ["FakeCluster", "TestNode"]
