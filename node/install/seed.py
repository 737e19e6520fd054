"""The seed of a host that is being set up: created only for a node that is new, and never overwritten."""

import os
import secrets
from pathlib import Path

import typer

from node.backend.chain.wallet.choice import EARLIEST_HEIGHTS, kind_of
from node.backend.store import identity, watermark
from node.backend.store.sqlite_store import DATABASE
from node.config.model import BackendConfig
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.doctor import database as doctor_database
from node.errors import Refused
from node.install import words
from node.install.service import ServiceInstaller, say
from node.runtime import seed_file
from node.wire.ids import NodeId

FILE = identity.SEED_FILE
BACKUP_FILE = "channels.backup"
TRACES = (DATABASE, watermark.FILE, BACKUP_FILE)  # files that show that a node has run here


def plan(config: BackendConfig, given: bytes | None) -> bytes | None:
    """The seed that is there, or the given one; None for a node that is new. Changes nothing. Raises Refused."""
    path = config.directory / FILE
    present = read(path) if os.path.lexists(path) else None
    if present and given and present != given:
        raise Refused(f"{path} holds the seed of another node, and is never overwritten")
    owner = doctor_database.contents(config).node_id if config.database else None
    if seed := present or given:
        identity.check_owner(owner, NodeId(public_key(node_secret(seed))))
        return seed
    if owner is not None:
        raise Refused(
            f"--database: holds the node {owner.hex()}; to add a standby to it, use `lnnode token --role standby` "
            "and `lnnode join`; to restore it, give its seed with --seed, or run `lnnode recover --words`"
        )
    if has_run(config):
        raise Refused(
            f"{config.directory} holds the data of a node, but no seed; give that node's seed with --seed, "
            "or run `lnnode recover --words`"
        )
    return None


def create(birthday_height: int) -> bytes:
    """Create a seed. At a terminal its words must be confirmed; other output may be a log, and never shows them."""
    seed = secrets.token_bytes(identity.SEED_SIZE)
    if words.is_terminal():
        try:
            words.show_and_confirm(seed, birthday_height)
        except typer.Abort:
            raise Refused("no node was created; discard these words, and repeat this command") from None
        say("the recovery words are confirmed")
    return seed


def has_run(config: BackendConfig) -> bool:
    return any((config.directory / name).exists() for name in TRACES)


def keep(service: ServiceInstaller, config: BackendConfig, given: bytes | None) -> None:
    """On a configured host, restore a missing seed. It is never replaced by a new one."""
    is_known = given is not None or os.path.lexists(config.directory / FILE)
    if not is_known or (seed := plan(config, given)) is None:
        raise Refused(
            f"{config.directory / FILE} is missing; give this node's seed with --seed, or run `lnnode recover --words`"
        )
    write(service, config.directory, seed)


def earlier_birthday(config: BackendConfig) -> int | None:
    """The rescan height for a restored seed, if the configured birthday is later and may be another seed's."""
    configured, earliest = config.wallet.birthday_height, EARLIEST_HEIGHTS[config.network]
    is_later = config.wallet.birthday_s is not None if configured is None else configured > earliest
    return earliest if is_later and kind_of(config, None) == "builtin" else None


def place_backup(config: BackendConfig, sealed: bytes) -> None:
    """Write the backup where the backend reads it at startup. An existing one stays: it may have other channels."""
    named = config.channel_backup.file
    path = Path(named).expanduser() if named else config.directory / BACKUP_FILE
    if not os.path.lexists(path):
        identity.write_durably(path, sealed)
        say(f"wrote {path}")


def write(service: ServiceInstaller, directory: Path, seed: bytes) -> None:
    """Raises Refused where another seed is there."""
    path = directory / FILE
    if os.path.lexists(path):
        if seed_file.read_node_id(path) != seed_file.node_id_of(seed):
            raise Refused(f"{path} holds the seed of another node, and is never overwritten")
        say(f"keeping {path}")
        return
    with service.host.acting_as(service.user):
        identity.write_durably(path, seed.hex().encode() + b"\n")
    say(f"wrote {path}")


def read(path: Path) -> bytes:
    return seed_file.read(path)
