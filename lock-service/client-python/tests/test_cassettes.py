"""The client in a test suite that uses vcrpy."""

import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from cluster import PATIENCE
from palisade.testing import TestNode


class Cassettes(unittest.TestCase):
    def test_client_works_after_a_first_import_inside_a_cassette(self) -> None:
        program = Path(__file__).with_name("programs") / "import_in_cassette.py"
        with TestNode() as node, tempfile.TemporaryDirectory() as directory:
            command = [sys.executable, program, node.endpoint, Path(directory, "cassette.yaml")]
            self.assertEqual(subprocess.check_output(command, text=True, timeout=5 * PATIENCE), "cassette program\n")
