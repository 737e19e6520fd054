"""A SOCKS5 client, as for Tor. The proxy resolves host names, so no DNS query leaves this process."""

import re
import socket

from msgspec import Struct

from node.config.addresses import is_loopback, split_address
from node.errors import Refused

# RFC 1928, and from 0xF0 on tor's own, which it sends where its SocksPort has the flag ExtendedErrors (tor's
# socks-extensions.txt).
REASONS = {
    0x01: "general failure: no circuit, or the other end refused",
    0x02: "its rules forbid it",
    0x03: "network unreachable",
    0x04: "host unreachable: the name does not resolve, or the onion service is not there",
    0x05: "connection refused",
    0x06: "no answer in time",
    0x07: "it knows no CONNECT",
    0x08: "it does not take this kind of address",
    0xF0: "onion service not found: it has no descriptor, so it is down or has never been",
    0xF1: "the onion service's descriptor is invalid",
    0xF2: "the onion service does not answer at its introduction points",
    0xF3: "no rendezvous with the onion service",
    0xF4: "the onion service asks for a client key, and this tor has none (ClientOnionAuthDir)",
    0xF5: "the onion service does not take this tor's client key",
    0xF6: "no valid onion address",
    0xF7: "the onion service's introduction points did not answer in time",
}
# python-socks has an error code for RFC 1928's errors. For others, the code is only in its message.
UNKNOWN_CODE = re.compile(r"Invalid reply code: 0x([0-9a-f]{1,2})$", re.IGNORECASE)
# Each caller has its own deadline. The library always sets one too, by default of 60 s.
LIBRARY_TIMEOUT_S = 3_600.0


class SocksProxy(Struct, frozen=True):
    """A proxy's HOST:PORT and credentials. Tor isolates each user name on its own circuit."""

    address: str
    user: str = ""
    password: str = ""


async def connect(proxy: SocksProxy, host: str, port: int) -> socket.socket:
    """A socket connected through the proxy. Raises OSError with the reason, or Refused for an invalid host name."""
    # imported here, since only users of a proxy need it
    from python_socks import (  # noqa: PLC0415 - as above
        ProxyConnectionError,
        ProxyError,
        ProxyType,
    )
    from python_socks.async_.asyncio import Proxy as Client  # noqa: PLC0415 - as above

    _, at, at_port = split_address(proxy.address)
    client = Client(ProxyType.SOCKS5, at, at_port, proxy.user or None, proxy.password or None, rdns=True)
    try:
        return await client.connect(host, port, timeout=LIBRARY_TIMEOUT_S)
    except ProxyConnectionError as error:
        raise ConnectionRefusedError(
            f"no SOCKS proxy answers at {proxy.address}; is tor running?{loopback_hint(proxy.address)}"
        ) from error
    except ProxyError as error:
        raise ConnectionRefusedError(f"the proxy at {proxy.address}: {_reason(error)}") from error
    except ValueError as error:  # a label that is empty or too long; or an answer that is not even text
        raise Refused(f"no host name, or no SOCKS proxy at {proxy.address}: {error}") from error


def loopback_hint(address: str) -> str:
    """Every frontend reads a loopback address as its own host."""
    if not is_loopback(address):
        return ""
    return " That is the frontend's own host; if Tor runs on another, set tor.socks to that host's address"


def _reason(error: Exception) -> str:
    code = getattr(error, "error_code", None)
    if code is None and (found := UNKNOWN_CODE.search(str(error))) is not None:
        code = int(found.group(1), 16)
    if code is None:
        return f"speaks no SOCKS5 with us: {error}" if str(error) else "closed the connection"
    return REASONS.get(code, f"error 0x{code:02x}")
