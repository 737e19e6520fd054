"""A cluster member's files in `cluster.directory`: its key and certificate, the CAs and the last roster."""

from pathlib import Path

import msgspec

from node.config.addresses import is_loopback, split_address
from node.config.cluster import AUTHORITY_FILE, MEMBER_FILE
from node.config.model import BackendConfig, FrontendConfig
from node.config.tower import TowerConfig
from node.errors import Refused
from node.membership.join_protocol import MemberPorts, Roster
from node.runtime.private_files import write_private
from node.runtime.tls.certificates import Key, MemberIdentity, key_pem, member_of, read_certificate

ROSTER_FILE = "cluster.json"
FIREWALL_FAILURE = Path("/run/lnnode-firewall/failure")  # written by `lnnode firewall follow`


def make_directory(directory: Path) -> None:
    """Raises Refused."""
    try:
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    except OSError as error:
        raise Refused(
            f"cluster.directory: {directory}: {error.strerror}; let this user write there"
        ) from error


def read_roster(directory: Path) -> Roster | None:
    try:
        return msgspec.json.decode((directory / ROSTER_FILE).read_bytes(), type=Roster)
    except (OSError, msgspec.MsgspecError):
        return None


def required_roster(directory: Path) -> Roster:
    """Raises Refused."""
    roster = read_roster(directory)
    if roster is None:
        raise Refused(
            f"cluster.directory: {directory / ROSTER_FILE} is missing or unreadable; run `lnnode join TOKEN`"
        )
    return roster


def keep_roster(directory: Path, roster: Roster) -> None:
    """Writes only what has changed. Raises Refused."""
    for name, data in (
        (AUTHORITY_FILE, roster.authority.encode()),
        (ROSTER_FILE, msgspec.json.encode(roster)),
    ):
        try:
            is_current = (directory / name).read_bytes() == data
        except OSError:
            is_current = False
        if not is_current:
            write_private(directory / name, data)


def firewall_failure() -> str:
    """Why this host's firewall does not follow the membership; empty if it does, or was never asked to."""
    try:
        text = FIREWALL_FAILURE.read_text(errors="replace").strip()
    except OSError:
        return ""
    return text and f"its firewall is out of date: {text}"


def scrape_targets(directory: Path) -> bytes | None:
    """In the format of Prometheus's HTTP service discovery; None while this backend knows none."""
    roster = read_roster(directory)
    if roster is None or not roster.targets:
        return None
    return msgspec.json.encode(
        [{"targets": found, "labels": {"job": job}} for job, found in roster.targets.items()]
    )


def read_member(directory: Path) -> MemberIdentity | None:
    try:
        return member_of(read_certificate((directory / MEMBER_FILE).read_bytes(), MEMBER_FILE))
    except (OSError, Refused):
        return None


def keep_member(directory: Path, key: Key, certificate: bytes) -> None:
    """Raises Refused."""
    if read_certificate(certificate, "the backend's answer").public_key() != key.public_key():
        raise Refused("the backend sent a certificate for another key")
    write_private(directory / MEMBER_FILE, certificate + key_pem(key))


def ports_of(config: BackendConfig | FrontendConfig | TowerConfig) -> MemberPorts:
    """The ports that other hosts can reach. A loopback admin port counts only if the member is on loopback too."""
    if isinstance(config, BackendConfig):
        main, ports = config.cluster.listen, {"link": config.link, "join": config.cluster.listen}
    elif isinstance(config, TowerConfig):
        main, ports = config.listen, {"tower": config.listen, "public_tower": config.public.listen}
    else:
        main = config.proxy_listen or config.listen
        ports = {"listen": config.listen, "proxy_listen": config.proxy_listen}
    if config.admin and (not is_loopback(config.admin) or (main and is_loopback(main))):
        ports["admin"] = config.admin
    return MemberPorts(**{name: split_address(address)[2] for name, address in ports.items() if address})
