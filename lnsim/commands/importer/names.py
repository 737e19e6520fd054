"""Makes safe node names for a scenario from untrusted aliases."""

import re
import unicodedata
from collections.abc import Collection
from itertools import chain, count

MAX_NAME = 16  # characters: a node's name is in the paths of its sockets


def slug(alias: str) -> str:
    """Only letters, digits and _ remain."""
    plain = unicodedata.normalize("NFKD", alias).encode("ascii", "ignore").decode().lower()
    name = re.sub(r"[^a-z0-9]+", "_", plain).strip("_")[:MAX_NAME].rstrip("_")
    return f"n{name}" if name[:1].isdigit() else name


def unused(alias: str, node_id: str, taken: Collection[str], *, is_group: bool = False) -> str:
    base = slug(alias) or f"node_{slug('x' + node_id)[1:9]}"
    candidates = chain([base], (f"{base}_{number}" for number in count(2)))
    # A group's node is NAME1, so a final digit could make that another group's name.
    names = (name + "_" if is_group and name[-1].isdigit() else name for name in candidates)
    return next(name for name in names if name not in taken)
