"""The seed of a host that is being set up: created only for a node that is new, and never overwritten."""

import os
import secrets
from pathlib import Path

from node.backend.store import identity, watermark
from node.backend.store.sqlite_store import DATABASE
from node.crypto.derivation import node_secret
from node.crypto.keys import public_key
from node.errors import Refused
from node.operations.doctor import backend as doctor_backend
from node.operations.launch.service import Service, say
from node.runtime.config.model import BackendConfig
from node.wire.ids import NodeId

FILE = identity.SEED_FILE
TRACES = (DATABASE, watermark.FILE, "channels.backup")  # of a node that has run here


def plan(config: BackendConfig, source: Path | None) -> bytes:
    """The seed that is there, that of `source`, or a new one. Changes nothing. Raises Refused."""
    path = config.directory / FILE
    present = read(path) if os.path.lexists(path) else None
    given = read(source) if source else None
    if present and given and present != given:
        raise Refused(f"--seed: {path} holds another seed, and is never overwritten")
    owner = doctor_backend.contents(config).node_id if config.database else None
    if seed := present or given:
        identity.check_owner(owner, NodeId(public_key(node_secret(seed))))
        return seed
    if owner is not None:
        raise Refused(
            f"--database: holds the node {owner.hex()}; to add a standby to it, use `lnnode token --role standby` "
            "and `lnnode join`; to restore it, give its seed with --seed"
        )
    if has_run(config):
        raise Refused(
            f"{config.directory} holds the data of a node, but no seed; give that node's seed with --seed"
        )
    return secrets.token_bytes(identity.SEED_SIZE)


def has_run(config: BackendConfig) -> bool:
    return any((config.directory / name).exists() for name in TRACES)


def keep(service: Service, config: BackendConfig, source: Path | None) -> None:
    """Of a host that is configured already: a seed that has gone missing is restored, never replaced by a new one."""
    if source is None and not os.path.lexists(config.directory / FILE):
        raise Refused(f"{config.directory / FILE} is missing; give this node's seed with --seed")
    write(service, config.directory, plan(config, source))


def write(service: Service, directory: Path, seed: bytes) -> None:
    """Raises Refused where another seed is there."""
    path = directory / FILE
    if os.path.lexists(path):
        if read(path) != seed:
            raise Refused(f"{path} holds the seed of another node, and is never overwritten")
        say(f"keeping {path}")
        return
    with service.host.acting_as(service.user):
        identity.write_durably(path, seed.hex().encode() + b"\n")
    say(f"wrote {path}")


def read(path: Path) -> bytes:
    try:
        seed = bytes.fromhex(path.read_text(encoding="utf-8-sig").strip())
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}") from error
    except ValueError:
        seed = b""
    if len(seed) != identity.SEED_SIZE:
        raise Refused(
            f"{path}: holds no seed of {identity.SEED_SIZE} bytes in hex; restore it from your backup"
        )
    return seed
