"""Finds the configuration files that `lnnode init` and `lnnode join` have written."""

import os
from collections.abc import Mapping
from pathlib import Path

from node.config.loading import ENVIRONMENT_PREFIX, KINDS
from node.errors import Refused

SYSTEM_DIRECTORY = Path("/etc/lnnode")
USER_DIRECTORY = Path("~/.lnnode")


def find_configs(kind: str) -> list[Path]:
    """KIND.yaml and KIND-NAME.yaml: the user's own if there are any, else the system's."""
    for directory in (USER_DIRECTORY, SYSTEM_DIRECTORY):
        place = _expand_user(directory)
        names = os.listdir(place) if os.access(place, os.R_OK | os.X_OK) else []  # noqa: PTH208 - names only
        found = [place / name for name in sorted(names) if _is_of(kind, name)]
        if found:
            return found
    return []


def find_node_configs() -> list[Path]:
    return find_configs("backend") or find_configs("standalone")


def config_of(kind: str, given: Path | None, environment: Mapping[str, str] = os.environ) -> Path | None:
    """The file that a command uses. None: the defaults, as for a process that its environment configures.

    Raises Refused where this host has several.
    """
    sections = {
        name.removeprefix(ENVIRONMENT_PREFIX).partition("__")[0].lower()
        for name in environment
        if name.startswith(ENVIRONMENT_PREFIX)
    }
    if given is not None or sections & set(KINDS[kind].__struct_fields__):
        return given
    found = find_configs(kind)
    if len(found) > 1:
        raise Refused(f"this host has several configurations: {', '.join(map(str, found))}; name one")
    return found[0] if found else None


def node_config() -> Path | None:
    """The configuration of the default node for commands. None means the node at the default API socket.

    Raises Refused where this user may not read it.
    """
    if os.path.exists(_expand_user(USER_DIRECTORY) / "api.sock"):  # noqa: PTH110 - Path raises for a closed directory
        return None
    found = next(iter(find_node_configs()), None)
    if found and not os.access(found, os.R_OK):
        raise Refused(f"{found}: this user may not read it; use sudo, or name the node with --api")
    return found


def _expand_user(directory: Path) -> Path:
    return Path(os.path.expanduser(directory))  # noqa: PTH111 - Path raises for a user without a home


def _is_of(kind: str, name: str) -> bool:
    is_instance = kind == "frontend" and name.startswith("frontend-") and name.endswith(".yaml")
    return is_instance or name == f"{kind}.yaml"
