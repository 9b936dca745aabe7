"""Lists what may not grow in a Rust library, from rustdoc's JSON.

Programs write literals and patterns of exhaustive types, and implement traits. So an addition can break them, although
every old name still exists. An exhaustive type gets one line with all its members, which any change makes disappear.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

EXHAUSTIVE = "exhaustive "


def list_shapes(file: Path, required: str) -> Iterator[str]:
    """`required` is the suffix for what each implementation of a trait must have."""
    document = json.loads(file.read_text())
    index = {int(number): item for number, item in document["index"].items()}
    root = index[document["root"]]
    for path, item in walk_module(index, root, root["name"]):
        ((kind, inner),) = item["inner"].items()
        if kind == "struct":
            yield from describe_fields(index, f"struct {path}", item)
        elif kind == "enum":
            variants = [index[number] for number in inner["variants"]]
            if is_exhaustive(item) and not inner["has_stripped_variants"]:
                yield describe_members(f"enum {path}", [variant["name"] for variant in variants])
            for variant in variants:
                yield from describe_fields(index, f"variant {path}::{variant['name']}", variant)
        elif kind == "trait":
            yield f"trait {path}"
            members = (index[number] for number in inner["items"])
            yield from (f"trait {path}.{it['name']}{required}" for it in members if not has_default(it))


def walk_module(index: dict[int, Json], module: Json, path: str) -> Iterator[tuple[str, Json]]:
    """The documented items of this crate, with the paths by which programs name them."""
    for number in module["inner"]["module"]["items"]:
        export = index[number]["inner"].get("use", index[number])
        # An item of another crate is not in the index.
        if item := index.get(export["id"]):
            item_path = path if export.get("is_glob") else f"{path}::{export['name']}"
            if "module" in item["inner"]:
                yield from walk_module(index, item, item_path)
            else:
                yield item_path, item


def describe_fields(index: dict[int, Json], title: str, item: Json) -> Iterator[str]:
    """Yields nothing if programs cannot write a literal of this struct or variant."""
    (inner,) = item["inner"].values()
    (fields,) = [[]] if inner["kind"] in ("unit", "plain") else inner["kind"].values()
    if isinstance(fields, dict):
        # In a tuple, too, a private field is None.
        fields = [None] if fields["has_stripped_fields"] else fields["fields"]
    if is_exhaustive(item) and None not in fields:
        yield describe_members(title, [index[number]["name"] for number in fields])


def describe_members(title: str, names: list[str]) -> str:
    return f"{EXHAUSTIVE}{title} {{{', '.join(sorted(names))}}}"


def is_exhaustive(item: Json) -> bool:
    return "non_exhaustive" not in item["attrs"]


def has_default(member: Json) -> bool:
    ((kind, inner),) = member["inner"].items()
    return bool(inner[{"function": "has_body", "assoc_const": "value", "assoc_type": "type"}[kind]])
