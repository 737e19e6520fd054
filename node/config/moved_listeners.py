"""A joined frontend's listeners follow its host's address, without a change to its configuration file."""

import msgspec
from msgspec.structs import replace

from node.config.addresses import join_address, split_address
from node.config.model import FrontendConfig
from node.errors import Refused

MOVES_FILE = "moves.json"  # in `cluster.directory`: today's address of the host, by each earlier one
LISTENERS = ("proxy_listen", "admin", "own_listen", "listen")


def read_moves(config: FrontendConfig) -> dict[str, str]:
    """Raises Refused."""
    path = config.cluster.path / MOVES_FILE
    try:
        return msgspec.json.decode(path.read_bytes(), type=dict[str, str])
    except OSError:  # an unreadable directory is reported with its certificate
        return {}
    except (msgspec.MsgspecError, UnicodeError) as error:
        raise Refused(f"cluster.directory: {path} is damaged; delete it") from error


def listeners(config: FrontendConfig) -> dict[str, tuple[str, int]]:
    """The host and port of each, by field."""
    return {field: split_address(address)[1:] for field in LISTENERS if (address := getattr(config, field))}


def with_moves(config: FrontendConfig) -> FrontendConfig:
    """Raises Refused."""
    moves = read_moves(config) if config.cluster.is_managed else {}
    moved = {
        field: join_address(moves[host], port)
        for field, (host, port) in listeners(config).items()
        if host in moves
    }
    return replace(config, **moved)
