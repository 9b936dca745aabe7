"""Finds the cluster if the program names none: in environment variables, or else in the file of `palisade login`.

docs/reference/clients.md has the rules, which are the same in all languages.
"""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any, NamedTuple

from ._settings import PADDING, QUOTES, Endpoint, is_quoted, parse_endpoints, read_text


class Connection(NamedTuple):
    """How to reach a cluster. If `pem` is set, it contains the CAs, and `ca` is only used in error messages."""

    urls: str | list[str]
    token: str | Path | None
    ca: str | Path | None
    pem: bytes | None
    # The endpoints of the saved login, if one applies.
    saved: list[Endpoint]


def find_cluster(token: str | Path | None, ca: str | Path | None) -> Connection:
    """Finds the settings that the program has not given.

    A stored access token only goes to the cluster for which it was stored.
    """
    urls = _read_variable("ENDPOINTS").strip(PADDING + QUOTES)
    file, clusters, current = _read_clusters()
    name = _read_name("CLUSTER") or (None if urls else current)
    stored: dict[str, Any] = {}
    if name:
        if name not in clusters:
            known = ", ".join(clusters) or "none"
            raise ValueError(f"there is no cluster {name!r} in {file}; `palisade login` has stored: {known}")
        stored = clusters[name]
        if urls and not _has_endpoints(stored, urls):
            raise ValueError("PALISADE_CLUSTER and PALISADE_ENDPOINTS name different clusters; set one of them")
    elif urls:
        stored = next((cluster for cluster in clusters.values() if _has_endpoints(cluster, urls)), {})
    else:
        raise ValueError("no endpoints: name the cluster's nodes, set PALISADE_ENDPOINTS, or run `palisade login`")
    token = token or _find_token_file() or _read_variable("TOKEN") or stored.get("token")
    ca = ca or _read_name("CA")
    pem = None if ca else (stored.get("ca") or "").encode()
    saved = parse_endpoints(stored["endpoints"]) if stored else []
    return Connection(urls or stored["endpoints"], token, ca or (file if pem else None), pem, saved)


def _read_variable(name: str) -> str:
    """An empty variable counts as unset."""
    return os.environ.get(f"PALISADE_{name}", "").strip(PADDING)


def _read_name(variable: str) -> str:
    """Reads a variable that names a file or a cluster. The error leaves out the value, which may be a secret."""
    name = _read_variable(variable)
    if is_quoted(name):
        raise ValueError(f"write PALISADE_{variable} without quotes")
    return name


def _find_token_file() -> Path | None:
    name = _read_name("TOKEN_FILE")
    if name and not Path(name).is_file():
        # The error must not show the name, because the user may have given the access token by mistake.
        raise ValueError("PALISADE_TOKEN_FILE names no file; an access token itself belongs in PALISADE_TOKEN")
    return Path(name) if name else None


def _has_endpoints(cluster: dict[str, Any], urls: str) -> bool:
    saved = parse_endpoints(cluster["endpoints"])
    return all(any(map(endpoint.matches, saved)) for endpoint in parse_endpoints(urls))


def _read_clusters() -> tuple[Path, dict[str, dict[str, Any]], str | None]:
    """Returns the file of `palisade login`, the clusters in it, and the name of the current cluster."""
    folders = (Path(os.environ.get("XDG_CONFIG_HOME", "")), Path(os.environ.get("HOME", ""), ".config"))
    folder = next((folder for folder in folders if folder.is_absolute()), None)
    file = Path("clusters.json") if folder is None else folder / "palisade" / "clusters.json"
    try:
        content = read_text(file, "saved logins") if folder else "{}"
    except FileNotFoundError, NotADirectoryError, PermissionError:  # services often run with another user's home
        content = "{}"
    try:
        stored = json.loads(content)
        clusters = {name: dict(cluster) for name, cluster in stored.get("clusters", {}).items()}
        current = stored.get("current")
        texts = [text for each in clusters.values() for text in (*each["endpoints"], each.get("ca"), each.get("token"))]
        if all(isinstance(text, (str, type(None))) for text in (current, *texts)):
            return file, clusters, current
    except ValueError, TypeError, AttributeError, KeyError:
        pass  # Hide this error, because its message could quote the access token.
    raise ValueError(f"{file} is corrupt: remove it, and run `palisade login` again")
