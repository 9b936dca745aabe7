from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from candidates import Election


@pytest.fixture
def election(tmp_path: Path) -> Iterator[Election]:
    with closing(Election(tmp_path)) as election:
        yield election
