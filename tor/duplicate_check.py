"""Blocking queries that show whether another tor serves our onion key. `descriptor_tracking` judges them."""

import contextlib
import queue
import re
import secrets
import socket
import time

from tor.config import Config, password, split_address
from tor.control import CLOSED, ControlConnection, TorCommandError
from tor.descriptor import HsDirResponse, OnionDescriptor, answer, parse
from tor.descriptor_tracking import is_foreign
from tor.errors import TransientError

FETCH_S = 10.0
DIAL_S = 20.0  # a service that has gone is given up by tor after 3 to 14 s
DIALS = 2  # a circuit may break by itself
PUBLISHED_AGAIN_S = 3 * 3_600  # a descriptor is forgotten after this long, and published anew well before


def is_served_elsewhere(config: Config, address: str) -> bool:
    """Whether another tor serves the key while ours does, as far as an HSDir and our tor can show.

    A tor shows one of its two periods' descriptors; while clients ask for the other's this is False. Raises TransientError.
    """
    found, own = fetch_descriptor(config, address).found, own_descriptor(config, address)
    return found is not None and own is not None and is_foreign(found, own)


def fetch_descriptor(config: Config, address: str, directory: str = "") -> HsDirResponse:
    """Fetch the address's descriptor from this HSDir, or from any that a client would use.

    tor asks for the present period only. Raises TransientError where none can be asked.
    """
    events: queue.SimpleQueue[str] = queue.SimpleQueue()
    deadline = time.monotonic() + FETCH_S
    with _connection(config, events) as connection:
        try:
            connection.ask("SETEVENTS HS_DESC_CONTENT")
            connection.ask(f"HSFETCH {address} SERVER={directory}" if directory else f"HSFETCH {address}")
        except TorCommandError as error:
            raise TransientError(f"tor does not look for {address}.onion: {error}") from error
        while (left_s := deadline - time.monotonic()) > 0:
            try:
                event = events.get(timeout=left_s)
            except queue.Empty:
                break
            if event == CLOSED:
                break
            if event.startswith(f"HS_DESC_CONTENT {address} "):
                answered = answer(event)
                if answered is not None and directory in ("", answered.directory):
                    return answered
    raise TransientError(f"no directory of the network answered for {address}.onion within {FETCH_S:g} s")


def own_descriptor(config: Config, address: str) -> OnionDescriptor | None:
    """The descriptor that our tor has published for the address. Raises TransientError."""
    with _connection(config) as connection:
        try:
            return parse(connection.get_info(f"hs/service/desc/id/{address}"))
        except TorCommandError:
            return None


def is_reachable(config: Config, address: str) -> bool:
    """Whether somebody accepts a connection to the address, by a SOCKS port of this tor; False without such a port."""
    socks = socks_address(config)
    for _ in range(DIALS if socks else 0):
        with contextlib.suppress(OSError), dial(socks, f"{address}.onion", config.service.port):
            return True
    return False


def socks_address(config: Config) -> str:
    """The first SOCKS port of this tor, if it has one."""
    with _connection(config) as connection:
        return next(iter(re.findall(r'"([^"]+)"', connection.get_info("net/listeners/socks"))), "")


def dial(socks: str, host: str, port: int) -> socket.socket:
    """A connection on a circuit of its own: RFC 1928 with RFC 1929, the name resolved by tor. Raises OSError."""
    user = secrets.token_hex(8).encode()
    request = b"\x05\x01\x00\x03" + bytes([len(host)]) + host.encode() + port.to_bytes(2, "big")
    steps = (
        (b"\x05\x01\x02", 2, 2),
        (b"\x01" + bytes([len(user)]) + user + b"\x01x", 2, 0),
        (request, 10, 0),
    )
    with contextlib.ExitStack() as on_failure:
        if socks.startswith("unix:"):
            stream = on_failure.enter_context(socket.socket(socket.AF_UNIX))
            stream.settimeout(DIAL_S)
            stream.connect(socks.removeprefix("unix:"))
        else:
            stream = on_failure.enter_context(
                socket.create_connection(split_address(socks, "SocksPort"), DIAL_S)
            )
        for sent, size, wanted in steps:
            stream.sendall(sent)
            code = stream.recv(size)[1:2]
            if code != bytes([wanted]):
                raise ConnectionError(f"SOCKS error 0x{code.hex()}" if code else "the SOCKS port hung up")
        on_failure.pop_all()
        return stream


def _connection(config: Config, events: queue.SimpleQueue[str] | None = None) -> ControlConnection:
    control = config.control
    return ControlConnection(
        control.address,
        timeout_s=control.timeout_s,
        password=password(control),
        cookie_file=control.cookie_file,
        on_event=events.put if events is not None else lambda _: None,
    )
