"""The simulator: puts a clustered Lightning node under load and faults, and checks that nothing is lost.

docs/reference/python-api.md describes the public names. Importing this package loads neither the simulator nor the node.
"""

import sys
from collections.abc import Mapping
from importlib import import_module
from os import PathLike
from types import ModuleType
from typing import TYPE_CHECKING, cast

from lnsim.imports import PrivateNameFinder, our_name

if TYPE_CHECKING:
    from lnsim.report.result import Check, RunResult
    from node.errors import Refused
else:

    def __getattr__(name: str) -> type:
        if name == "Refused":
            return import_module(our_name("node.errors")).Refused
        if name not in ("Check", "RunResult"):
            raise AttributeError(f"module 'lnsim' has no attribute {name!r}")
        return getattr(import_module("lnsim.report.result"), name)


__all__ = ["Check", "Refused", "RunResult", "run"]

sys.meta_path.insert(0, PrivateNameFinder)


class _CallableRunModule(ModuleType):
    """`lnsim.run` is a function to users, and the package of `lnsim.run.script` too."""

    def __call__(
        self,
        scenario: str | PathLike[str] | Mapping[str, object],
        *,
        seed: int | None = None,
        world: bool = False,
        overrides: Mapping[str, object] | None = None,
        report: str | PathLike[str] | None = None,
    ) -> "RunResult":
        """Run a scenario as `lnsim run` does, and print nothing.

        `scenario` is a file, a name from `lnsim scenarios`, or a file's fields as a mapping. `world` makes it a
        deterministic simulation. `overrides` maps paths to values, as `--set` does. `report` is a directory for
        report.html and result.json. An invalid scenario raises `Refused`; a failed run is a result whose `holds`
        is false.
        """
        with import_module(our_name("node.runtime.extras")).needing_extras():
            from lnsim.commands.run.from_python import run  # noqa: PLC0415 - needs the extra

            return run(scenario, seed, world, overrides or {}, report)


run = cast(_CallableRunModule, import_module("lnsim.run"))
run.__class__ = _CallableRunModule
