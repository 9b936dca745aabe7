"""Runs StackExchange.Redis. It needs .NET and NuGet, so it runs only if you name this file."""

import shutil
import subprocess
from pathlib import Path

from cluster import PATIENCE
from servers import Palisade


def test_stackexchange_redis(palisade: Palisade, tmp_path: Path) -> None:
    for file in Path(__file__).parent.glob("stackexchange.cs*"):
        shutil.copy(file, tmp_path)
    subprocess.run(["dotnet", "build", "--configuration", "Release", "--output", "built"], cwd=tmp_path, check=True)
    address = f"{palisade.hosts[1]}:{palisade.port}"
    subprocess.run(["dotnet", tmp_path / "built/stackexchange.dll", address], timeout=PATIENCE, check=True)
