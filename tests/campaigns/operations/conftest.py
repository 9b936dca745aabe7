from collections.abc import Iterator
from pathlib import Path

import pytest
from incident import Incident
from lab.network import machines


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Incident]:
    with machines(), Incident(tmp_path) as cluster:
        yield cluster
        cluster.print_logs()
