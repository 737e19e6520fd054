"""Numbers in hand-written pages that the code owns.

In `36<!--MIN_FINAL_BLOCKS-->` the comment names the source, and the number before it is generated. The source is a constant
(`bidder.BUMP` where several files have that name) or a default (`backend.fees.ppm`), scaled by `/N` or `*N` if need be.
"""

import importlib
import re
from collections import defaultdict
from functools import cache, reduce

from markup import ROOT, sources

import tor.config
from node.channel.parameters import ChannelAcceptanceLimits
from node.config.model import BackendConfig, FrontendConfig
from node.link.messages import SessionSettings

NUMBER = re.compile(r"(?:\d[\d,.]*)?<!--([\w.]+)(?:([/*])(\d+))?-->")
DEFAULTS = {
    "backend": BackendConfig,
    "frontend": FrontendConfig,
    "lntor": tor.config.Config,
    "policy": ChannelAcceptanceLimits,
    "link": SessionSettings,
}


def with_current_numbers(text: str) -> str:
    def current(found: re.Match) -> str:
        name, sign, scale = found.groups()
        value = _value(name)
        if sign:
            value = value * int(scale) if sign == "*" else value / int(scale)
        return f"{value:,.10g}<!--{name}{sign or ''}{scale or ''}-->"

    return NUMBER.sub(current, text)


def _value(name: str) -> float:
    *before, last = name.split(".")
    if last.islower():
        return reduce(getattr, [*before[1:], last], DEFAULTS[before[0]]())
    modules = [each for each in _constants()[last] if f".{each}".endswith("".join(f".{b}" for b in before))]
    assert len(modules) == 1, f"a page cites {name}, which must be defined in one module; found {modules}"
    return getattr(importlib.import_module(modules[0]), last)


@cache
def _constants() -> dict[str, list[str]]:
    """The modules that define each."""
    found = defaultdict(list)
    for path in sources("node", "lndapi", "tor"):
        if path == ROOT / "node" / "schema" / "limits.py":  # it repeats constants of the core
            continue
        for names in re.findall(r"^([A-Z][A-Z_0-9, ]*)(?::.*)? = ", path.read_text(), re.MULTILINE):
            for name in names.split(", "):
                found[name].append(".".join(path.relative_to(ROOT).with_suffix("").parts))
    return found
