"""Loads the node's seed, derives keys from it, and holds the constants of each network."""

import errno
import os
from pathlib import Path

from node.backend.store.store import COPY, Statements, Store
from node.backend.store.tables import META, Parameters
from node.crypto.hashes import hkdf
from node.errors import Refused
from node.runtime import portable, seed_file
from node.wire.ids import NodeId

SEED_FILE = "seed"
SEED_SIZE = seed_file.SEED_SIZE

# Genesis block hashes, as messages carry them.
CHAIN_HASHES = {
    "mainnet": bytes.fromhex("6fe28c0ab6f1b372c1a6a246ae63f74f931e8365e15a089c68d6190000000000"),
    "testnet": bytes.fromhex("43497fd7f826957108f4a30fd9cec3aeba79972084e90ead01ea330900000000"),
    "testnet4": bytes.fromhex("43f08bdab050e35b567c864b91f47f50ae725ae2de53bcfbbaf284da00000000"),
    "signet": bytes.fromhex("f61eee3b63a380a477a063af32b2bbc97c9ff9f01f2c4225e973988108000000"),
    "regtest": bytes.fromhex("06226e46111a0b59caaf126043eb5bbf28c34f3a5e332a1fc7b2b73cf188910f"),
}
# The most that we push in a new channel: a compromised frontend could accept it in the peer's name, and keep
# the push. One per cent is the reserve that the peer has to hold. Regtest has no limit.
MAX_PUSH_PPM = {
    "mainnet": 10_000,
    "testnet": 10_000,
    "testnet4": 10_000,
    "signet": 10_000,
    "regtest": 1_000_000,
}
# Regtest mines on demand, so three are enough to show that it works.
MINIMUM_DEPTH = {"mainnet": 6, "testnet": 6, "testnet4": 6, "signet": 6, "regtest": 3}
INVOICE_NETWORKS = {
    "mainnet": "bitcoin",
    "testnet": "testnet",
    "testnet4": "testnet",
    "signet": "signet",
    "regtest": "regtest",
}


def load_seed(directory: Path, entropy: bytes, *, first: bool) -> bytes:
    """The node's seed; made from `entropy` at the first start, synced before anything depends on it."""
    directory.mkdir(parents=True, exist_ok=True)
    path = directory / SEED_FILE
    if not path.exists():
        if not first:
            raise _missing(path)
        try:
            write_durably(path, seed_file.plain(entropy))
        except OSError as error:
            raise Refused(f"{path}: {error.strerror}; make room, or let our user write there") from error
    return seed_file.read(path)


def load_node_id(directory: Path) -> NodeId:
    """The node id of the stored seed, which needs no passphrase. Raises Refused."""
    if not (path := directory / SEED_FILE).exists():
        raise _missing(path)
    return NodeId(seed_file.read_node_id(path))


def _missing(path: Path) -> Refused:
    return Refused(
        f"{path}: is not there, and the database needs the seed that it was begun with; "
        "restore it from your backup, or copy it from the other backend's host"
    )


def write_durably(path: Path, data: bytes) -> None:
    """Write a file atomically and sync it. Raises OSError."""
    draft = path.with_suffix(".new")
    handle = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    try:
        if os.write(handle, data) < len(data):  # the rest did not fit
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), str(draft))
        portable.sync(handle)
    finally:
        os.close(handle)
    draft.rename(path)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        portable.sync(folder)
    finally:
        os.close(folder)


def check_owner(known: bytes | None, node_id: NodeId) -> None:
    """Raises Refused where a database is another node's; `known` is what it says, None if it is new."""
    if known is not None and known != node_id:
        raise Refused(
            f"the database is that of node {known.hex()}, the seed that of {node_id.hex()}; "
            "restore the seed, or name this node's own database"
        )


def remember(store: Store, node_id: NodeId, more: Statements = ()) -> None:
    """Commit the node id and the new epoch, with `more` in the same transaction."""
    mine: list[Parameters] = [("node_id", node_id), ("epoch", store.epoch.to_bytes(8, "big"))]
    store.commit([(META.delete, [(COPY,)]), (META.put, mine), *more])


def channel_seed(seed: bytes) -> bytes:
    return hkdf(seed, b"lnnode channel keys")


def backup_secret(seed: bytes) -> bytes:
    """The key that encrypts static channel backups."""
    return hkdf(seed, b"lnnode static backup")
