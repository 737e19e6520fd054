"""A host's firewall: nftables rules that follow the rosters of its members, and are loaded again at boot."""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec

from node.config.balancer import BalancerConfig
from node.config.loading import load
from node.config.model import BackendConfig, FrontendConfig
from node.config.tower import TowerConfig
from node.errors import Refused
from node.install import balancer, units
from node.install.checked_file import read_text, replace_checked
from node.install.host import InstallHost, program_path, run
from node.install.render.nftables import followed
from node.install.service import SYSTEMD_RUNS, UNIT_DIRECTORY, say
from node.membership import files
from node.membership.join_protocol import AllowedPort, MemberPorts
from node.runtime import logs
from node.runtime.private_files import Stamp, stamps

TABLE = ("table", "inet", "lnnode")
BOOT_RULES = Path("/etc/nftables.conf")
RULES = units.FIREWALL_STATE / "nftables.conf"
POLL_S = 0.5
VERIFY_POLLS = 10  # `systemctl restart nftables` flushes every table, ours too

log = logs.get("firewall")


class HostFirewall:
    def __init__(self, config_directory: Path, rules: Path) -> None:
        self._config_directory, self._rules = config_directory, rules
        self._directories: list[Path] = []
        self._stamps: tuple[Stamp, ...] | None = None  # of the files behind the rules in force
        self._listed = ""  # the table, as the kernel showed it then

    def update(self, *, verify: bool = False) -> bool:
        """Whether it loaded rules. `verify`: also if the kernel's are no longer ours. Raises Refused."""
        before = self._stamps_now()
        if before == self._stamps and not (verify and _table() != self._listed):
            return False
        self._stamps = None
        text = followed(self._openings())
        is_due = text != read_text(self._rules) or not self._listed or _table() != self._listed
        if is_due:
            # nft applies a file as one transaction or not at all, so loading is the validation
            replace_checked(self._rules, text, lambda draft: run("nft", "-f", str(draft)))
            self._listed = _table()
        self._stamps = before
        return is_due

    def _stamps_now(self) -> tuple[Stamp, ...]:
        rosters = (each / files.ROSTER_FILE for each in self._directories)
        return stamps(*map(str, (*sorted(self._config_directory.glob("*.yaml")), *rosters)))

    def _openings(self) -> list[AllowedPort]:
        """Of a port that frontends share, the newest roster decides: another may be that of a removed member."""
        members = dict(_members(self._config_directory))
        self._directories = list(members)
        found: dict[int, AllowedPort] = {}
        for directory in sorted(members, key=lambda each: stamps(str(each / files.ROSTER_FILE))):
            roster = files.required_roster(directory)
            if roster.openings is None:
                raise Refused(
                    f"the leader has not told {roster.name} who may reach it; upgrade and start both"
                )
            # A member writes its own roster, so trust it only for the ports in its configuration.
            own = msgspec.structs.astuple(members[directory])
            found |= {each.port: each for each in roster.openings if each.port in own}
        if not found:
            raise Refused("no member of a cluster is on this host; run `lnnode init` or `lnnode join` first")
        return [found[port] for port in sorted(found)]


def _members(config_directory: Path) -> Iterator[tuple[Path, MemberPorts]]:
    """The directory and the ports of each."""
    for path in sorted(config_directory.glob("*.yaml")):
        if path.stem == "balancer":
            config = load(BalancerConfig, path, {})
            yield config.cluster.path, balancer.ports_of(config)
        elif path.stem == "tower":
            if (tower := load(TowerConfig, path, {})).cluster.is_managed:
                yield tower.cluster.path, files.ports_of(tower)
        elif path.stem == "backend" or path.stem.partition("-")[0] == "frontend":
            member = (
                load(BackendConfig, path, {}) if path.stem == "backend" else load(FrontendConfig, path, {})
            )
            if member.cluster.is_managed:
                yield member.cluster.path, files.ports_of(member)


def _table() -> str:
    """Empty if the kernel has none."""
    try:
        return run("nft", "list", *TABLE)
    except Refused:
        return ""


def follow() -> None:
    """Follow the rosters for ever. This host's members report a failure to the leader, which raises an alarm."""
    firewall, reported, polls = HostFirewall(units.CONFIG_DIR, RULES), None, 0
    while True:
        failure, is_verified = "", polls % VERIFY_POLLS == 0
        if is_verified or not reported:
            try:
                if firewall.update(verify=is_verified):
                    log.info("firewall_updated")
            except Refused as error:
                failure = str(error)
            if failure != reported:
                if failure:
                    log.error("firewall_failed", error=failure)
                replace_checked(files.FIREWALL_FAILURE, failure)
                reported = failure
        polls += 1
        time.sleep(POLL_S)


def check_host(host: InstallHost) -> None:
    """Raises Refused where the firewall cannot be enabled."""
    if not (host.is_system and SYSTEMD_RUNS.is_dir()):
        raise Refused(
            "the firewall needs root and systemd; without them, load `lnnode render nftables` yourself"
        )
    program_path("nft", "nftables")
    if " ".join(TABLE) in read_text(BOOT_RULES):
        raise Refused(
            f"{BOOT_RULES} has rules from `lnnode render nftables`, which these would replace; remove its "
            "`table inet lnnode`, and keep any rule of --operators in a table of your own"
        )


def enable(host: InstallHost) -> None:
    """The first rules are loaded here, so that a failure is shown and ends the command."""
    check_host(host)
    unit = units.firewall_unit()
    path = UNIT_DIRECTORY / unit.name
    host.make_directory(unit.state_dir)
    if path.exists():
        run("systemctl", "stop", unit.name)
    else:
        host.write(path, unit.text)
        say(f"wrote {path}")
    try:
        HostFirewall(host.config_directory, RULES).update()
    finally:
        run("systemctl", "daemon-reload")
        run("systemctl", "enable", "--now", unit.name)
    say(f"the firewall follows the membership, and is loaded at boot; `nft list {' '.join(TABLE)}` shows it")


def disable(host: InstallHost) -> None:
    path = UNIT_DIRECTORY / units.firewall_unit().name
    if not (host.is_system and path.exists()):
        raise Refused(f"{path} is not there, or this is not root; `lnnode firewall enable` installs it")
    run("systemctl", "disable", "--now", path.name)
    if _table():
        run("nft", "delete", *TABLE)
    for each in (path, RULES):
        each.unlink(missing_ok=True)
    shutil.rmtree(files.FIREWALL_FAILURE.parent, ignore_errors=True)
    say("this host's cluster ports are no longer guarded")
