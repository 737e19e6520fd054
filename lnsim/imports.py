"""Imports our `node` and `tor` packages, also in an application that has its own module of such a name.

There, ours is loaded under a private name, and our modules' `import node...` statements are redirected to it.
"""

import builtins
import sys
from collections.abc import Mapping, Sequence
from functools import cache
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec
from pathlib import Path
from types import ModuleType
from typing import cast

PRIVATE = "_lnsim_"  # before the name of such a package
ROOT = Path(__file__).parents[1]  # has all our packages
KNOWN_BY = {"node": "wire/bolt2.py", "tor": "testnet.py"}  # a file that only our package of that name has
WITHOUT_NODE = (
    "lnsim",
    "lnsim.pytest_plugin",
    "lnsim.run",
)  # imported before an application has set its path


def _is_taken(package: str) -> bool:
    if (loaded := sys.modules.get(package)) is not None:
        file = getattr(loaded, "__file__", None)
    else:
        file = spec.origin if (spec := find_spec(package)) else None
    return file is None or not (Path(file).parent / KNOWN_BY[package]).exists()


@cache
def renamed() -> tuple[str, ...]:
    """Our packages that get a private name. `tor` imports `node`, so it follows that."""
    return ("node", "tor") if _is_taken("node") else ("tor",) if _is_taken("tor") else ()


def our_name(module: str) -> str:
    """The name under which a module of ours, such as `node.errors`, is imported."""
    return PRIVATE + module if module.partition(".")[0] in renamed() else module


def _import(
    name: str,
    globals: Mapping[str, object] | None = None,  # noqa: A002 - the signature of `__import__`
    locals: Mapping[str, object] | None = None,  # noqa: A002 - likewise
    fromlist: Sequence[str] = (),
    level: int = 0,
) -> ModuleType:
    return builtins.__import__(name if level else our_name(name), globals, locals, fromlist, level)


class _RedirectingLoader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        vars(module)["__builtins__"] = vars(builtins) | {"__import__": _import}
        super().exec_module(module)


class PrivateNameFinder:
    """For `sys.meta_path`. It looks for `node` only when a module that needs it is imported."""

    @staticmethod
    def find_spec(name: str, path: Sequence[str] | None, _target: object = None, /) -> ModuleSpec | None:
        if not name.startswith(("lnsim.", PRIVATE)) or name in WITHOUT_NODE:
            return None
        if "node" not in renamed() and (old := import_module("node.moved").OldPaths.find_spec(name, path)):
            return cast(ModuleSpec, old)
        if not renamed():
            return None
        if name.removeprefix(PRIVATE) in renamed():
            spec = ModuleSpec(
                name, None, is_package=True
            )  # without node's `__init__.py`, which claims `node.*`
            spec.submodule_search_locations = [str(ROOT / name.removeprefix(PRIVATE))]
            return spec
        found = PathFinder.find_spec(name, path)
        if found is not None and found.origin is not None:
            found.loader = _RedirectingLoader(name, found.origin)
        return found
