"""A frontend whose host has a new address: tells the leader, and moves its listeners (decision 106)."""

import errno

import msgspec

from node.config.model import FrontendConfig
from node.config.moved_listeners import MOVES_FILE, listeners, read_moves, with_moves
from node.errors import Refused
from node.install.host import bind_error, bindable
from node.membership import joining
from node.membership.files import keep_roster, required_roster
from node.membership.join_protocol import MoveRequest
from node.runtime.private_files import write_private


def at_current_address(config: FrontendConfig) -> FrontendConfig:
    """At a start. Only an address from which the leader answers replaces a lost one. Raises Refused."""
    if not config.cluster.is_managed:
        return config
    old = private_host(config)
    if bind_error(old, 0) != errno.EADDRNOTAVAIL:
        return config
    # A name, or an address in front of a NAT, stays what it is.
    is_registered = required_roster(config.cluster.path).host in ("", old)
    try:
        return _move(config, MoveRequest() if is_registered else None, "")
    except Refused as error:
        raise Refused(
            f"this host has lost its address {old}, and cannot register another: {error}"
        ) from error


def move_to(config: FrontendConfig, address: str) -> None:
    """Raises Refused."""
    _move(config, MoveRequest(address), address if bindable(address) == address else "")


def _move(config: FrontendConfig, request: MoveRequest | None, source: str) -> FrontendConfig:
    roster, local_host = joining.move(config.cluster.path, request, source)
    move_listeners(config, local_host)
    keep_roster(config.cluster.path, roster)  # last, so that an interrupted move is repeated
    return with_moves(config)


def move_listeners(config: FrontendConfig, host: str) -> None:
    """Raises Refused."""
    if (old := private_host(config)) not in ("", "0.0.0.0", "::", host):  # noqa: S104 - these follow by themselves
        # The first is the one in the configuration file.
        earlier = dict.fromkeys((*list(read_moves(config))[:1], old), host)
        write_private(config.cluster.path / MOVES_FILE, msgspec.json.encode(earlier))


def private_host(config: FrontendConfig) -> str:
    """Where it listens for the other members."""
    found = listeners(config)
    return found.get("proxy_listen", found.get("listen", ("", 0)))[0]
