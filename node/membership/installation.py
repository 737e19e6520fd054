"""Tells an edited configuration file from a new one, and a new node from a restored seed.

Both need something that lasts exactly as long as a backend's data directory: a small file in it.
"""

import secrets
from pathlib import Path

import msgspec
from msgspec import Struct

from node.config.model import BackendConfig
from node.config.scope import named_in
from node.config.stored import BackendFile
from node.errors import Refused
from node.runtime.private_files import write_private
from node.runtime.seed_file import node_id_of

FILE = "installation"
WATERMARK = "watermark"  # every backend that has run has left one


class Installation(Struct, frozen=True):
    """`is_new`: no earlier release has run here. `created_node`: the node id whose seed `lnnode init` made here."""

    id: str
    is_new: bool = True
    created_node: str = ""


def new_id() -> str:
    return secrets.token_hex(8)


def _read(directory: Path) -> Installation | None:
    try:
        return msgspec.json.decode((directory / FILE).read_bytes(), type=Installation)
    except (OSError, ValueError, RecursionError):
        return None


def installation_in(directory: Path) -> Installation:
    """Created at the first call. Its id is empty while it cannot be written."""
    if (known := _read(directory)) is not None:
        return known
    installation = Installation(new_id(), is_new=not (directory / WATERMARK).exists())
    try:
        note_installation(directory, installation)
    except Refused:
        return Installation("", installation.is_new)
    return installation


def note_installation(directory: Path, installation: Installation) -> None:
    """Raises Refused."""
    write_private(directory / FILE, msgspec.json.encode(installation))


def note_new_seed(directory: Path, seed: bytes) -> None:
    """Raises Refused."""
    note_installation(directory, Installation(new_id(), created_node=node_id_of(seed).hex()))


def is_created_here(directory: Path, seed: bytes) -> bool:
    """Whether `lnnode init` made this seed here, and no backend has run with it."""
    known = _read(directory)
    is_ours = known is not None and known.created_node == node_id_of(seed).hex()
    return is_ours and not (directory / WATERMARK).exists()


def file_of(config: BackendConfig) -> BackendFile:
    installation = installation_in(config.directory)
    return BackendFile(
        named_in(config),
        installation.id and f"{installation.id}/{config.file_id}",
        installation.is_new or bool(config.file_id),
    )
