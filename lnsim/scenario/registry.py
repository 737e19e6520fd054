"""The kinds of workload, each with its runner. A module of `lnsim.run.workloads` registers its own."""

from functools import cache
from importlib import import_module
from pkgutil import walk_packages
from typing import TYPE_CHECKING, Any, TypeVar, Union, get_args

from lnsim.scenario import workloads as wl

R = TypeVar("R", bound=type)
PACKAGE, SCRIPTS = "lnsim.run.workloads", "lnsim.run.script"

_registered: dict[type[wl.Timed], Any] = {}


def workload(runner: R) -> R:
    """Register a runner for the kinds that its base class names, as in `RepeatingRunner[Kill | Pause]`."""
    (kinds,) = get_args(vars(runner)["__orig_bases__"][0])
    _registered.update(dict.fromkeys(get_args(kinds) or (kinds,), runner))
    return runner


@cache
def runners() -> dict[type[wl.Timed], Any]:
    """In the order of their tags. They are imported only now, since they take most of a second."""
    import_module(SCRIPTS)
    for module in walk_packages(import_module(PACKAGE).__path__, f"{PACKAGE}."):
        import_module(module.name)
    return {kind: _registered[kind] for kind in sorted(_registered, key=wl.tag_of)}


if TYPE_CHECKING:
    AnyWorkload = wl.Timed
else:

    def __getattr__(name: str) -> object:
        """`AnyWorkload` is the union of all kinds, which msgspec asks for when it first reads a scenario."""
        if name != "AnyWorkload":
            raise AttributeError(name)
        return Union[tuple(runners())]  # noqa: UP007 - of a tuple
