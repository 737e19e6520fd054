"""The systemd units of a node's processes, with the users and paths that they assume."""

import re
import sysconfig
from pathlib import Path

from msgspec import Struct

from node.errors import Refused
from node.install.templating import filled

BACKEND_USER = "lnnode"
FRONTEND_USER = "lnnode-frontend"
TOWER_USER = "lnnode-tower"
CONFIG_DIR = Path("/etc/lnnode")
BACKEND_STATE = Path("/var/lib/lnnode")
FRONTEND_STATE = Path("/var/lib/lnnode-frontend")
BALANCER_STATE = Path("/var/lib/lnnode-balancer")
TOWER_STATE = Path("/var/lib/lnnode-tower")
FIREWALL_STATE = Path("/var/lib/lnnode-firewall")
BACKUPS = Path("/var/backups/lnnode")
INSTANCE = re.compile(r"\w[\w.-]{0,199}", re.ASCII)


class SystemdUnit(Struct, frozen=True):
    """`name` is its file's. `user` has a group of the same name, and may write to `state_dir`."""

    name: str
    text: str
    user: str
    config: Path
    state_dir: Path


def backend_unit(*, standby: bool = False, program: Path | None = None) -> SystemdUnit:
    """`program`: the path of `lnnode`; by default, that of this installation."""
    config = CONFIG_DIR / "backend.yaml"
    text = _text("backend", BACKEND_USER, program or installed("lnnode"), config, standby=standby)
    return SystemdUnit("lnnode-backend.service", text, BACKEND_USER, config, BACKEND_STATE)


def frontend_unit(name: str, *, program: Path | None = None) -> SystemdUnit:
    """Of a frontend with a configuration file of its own. Raises Refused for a name that no unit can have."""
    if not INSTANCE.fullmatch(name):
        raise Refused(f"{name!r:.80} can't name a systemd unit; use letters, digits and ._-")
    config = CONFIG_DIR / f"frontend-{name}.yaml"
    text = _text("frontend", FRONTEND_USER, program or installed("lnnode"), config, instance=name)
    return SystemdUnit(f"lnnode-frontend@{name}.service", text, FRONTEND_USER, config, FRONTEND_STATE / name)


def frontend_template_unit(*, program: Path | None = None) -> SystemdUnit:
    """Of frontends that share one configuration file, written by hand."""
    config = CONFIG_DIR / "frontend.yaml"
    text = _text("frontend", FRONTEND_USER, program or installed("lnnode"), config, instance="%i")
    return SystemdUnit("lnnode-frontend@.service", text, FRONTEND_USER, config, FRONTEND_STATE)


def balancer_unit(*, program: Path | None = None) -> SystemdUnit:
    config = CONFIG_DIR / "balancer.yaml"
    text = _text("balancer", "root", program or installed("lnnode"), config)
    return SystemdUnit("lnnode-balancer.service", text, "root", config, BALANCER_STATE)


def tower_unit(*, program: Path | None = None) -> SystemdUnit:
    config = CONFIG_DIR / "tower.yaml"
    text = _text("tower", TOWER_USER, program or installed("lnnode"), config)
    return SystemdUnit("lnnode-tower.service", text, TOWER_USER, config, TOWER_STATE)


def firewall_unit(*, program: Path | None = None) -> SystemdUnit:
    """It reads the configuration of every member of its host."""
    text = _text("firewall", "root", program or installed("lnnode"), CONFIG_DIR)
    return SystemdUnit("lnnode-firewall.service", text, "root", CONFIG_DIR, FIREWALL_STATE)


def lnd_api_unit(*, program: Path | None = None) -> SystemdUnit:
    """`program`: the path of `lnd-api`."""
    config = CONFIG_DIR / "lnd-api.yaml"
    text = _text("lnd-api", BACKEND_USER, program or installed("lnd-api"), config)
    return SystemdUnit("lnnode-lnd-api.service", text, BACKEND_USER, config, BACKEND_STATE)


def installed(command: str) -> Path:
    return Path(sysconfig.get_path("scripts")) / command


def _text(kind: str, user: str, program: Path, config: Path, **values: object) -> str:
    return filled(
        f"{kind}.service",
        user=user,
        program=_executable(program),
        config=config,
        frontend_user=FRONTEND_USER,
        backups=BACKUPS,
        **values,
    )


def _executable(program: Path) -> str:
    """As ExecStart takes it."""
    path = str(program)
    if not program.is_absolute() or re.search(r"""[\x00-\x1f"'\\]""", path):
        raise Refused(f"systemd can't run {path!r}; use an absolute path without quotes or backslashes")
    path = path.replace("%", "%%")
    return f'"{path}"' if " " in path else path
