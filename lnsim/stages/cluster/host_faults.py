"""The faults of the hub's host that are in force, in a file that the hub's backend reads before each commit and RPC."""

from pathlib import Path

import msgspec
from msgspec import Struct


class HostFaults(Struct, frozen=True):
    commit_delay_s: float = 0.0
    is_database_away: bool = False
    is_database_frozen: bool = False
    disk: str = ""  # full or read_only
    bitcoind: str = ""  # down or frozen
    rpc_error_share: float = 0.0
    rpc_error_methods: tuple[str, ...] = ()  # empty: all


def read_faults(path: Path) -> HostFaults:
    try:
        return msgspec.json.decode(path.read_bytes(), type=HostFaults)
    except FileNotFoundError:
        return HostFaults()


def write_faults(path: Path, faults: HostFaults) -> None:
    draft = path.with_suffix(".new")
    draft.write_bytes(msgspec.json.encode(faults))
    draft.replace(path)
