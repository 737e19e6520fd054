"""`lnnode doctor` checks of a frontend's link: whether a backend listens, and admits this frontend."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import cast

from node.config.addresses import split_address
from node.config.model import FrontendConfig
from node.doctor.finding import Finding, bad, good, warn
from node.errors import ErrorCode, Refused
from node.membership import joining
from node.rpc.clocks import is_about_dates
from node.runtime.runtime import SystemRuntime
from node.runtime.tls import mutual as tls
from node.runtime.tls.certificates import MemberRole

REACH_TIMEOUT_S = 3.0
VERDICT_S = 1.0  # in TLS 1.3 the client finishes before the server has checked its certificate
OPEN_IT = "check `backend`, the firewall, and that `lnnode backend` runs"


async def backends(config: FrontendConfig, *, has_certificate: bool = True) -> AsyncIterator[Finding]:
    """Without a usable certificate every handshake fails, which would only repeat that finding."""
    addresses = joining.frontend_backends(config)
    errors = await asyncio.gather(*map(unreachable, addresses))
    for address, error in zip(addresses, errors, strict=True):
        if error is None:
            yield good(f"a backend listens at {address}")
            is_offline_ca = config.tls.configured and not config.cluster.is_managed
            if has_certificate and is_offline_ca and not address.startswith("unix:"):
                yield await _admission(config, address)
        elif isinstance(error, ConnectionRefusedError) and None in errors:
            yield good(f"the host of {address} is reachable; its backend does not listen now")
        else:
            yield warn(f"no backend answers at {address}: {why(error)}", "start it, or open its port")
    if None not in errors:
        yield bad("no backend can be reached", OPEN_IT)
    if (
        has_certificate and config.cluster.is_managed
    ):  # even without a link: the firewall blocks a removed frontend
        yield await asyncio.to_thread(membership, config.cluster.path)


def membership(directory: Path) -> Finding:
    try:
        roster = joining.sync(directory)
    except Refused as error:
        if error.error_code is ErrorCode.MEMBER_REMOVED:
            return bad(f"membership: {error}", "its certificate is revoked; join again with a new token")
        if is_about_dates(error.__cause__):
            return bad(f"membership: {error}", "set the clock that is wrong")
        if error.error_code is ErrorCode.DATABASE_UNAVAILABLE:
            return bad(f"membership: {error}", "run `lnnode alarms` on its host: its database may be away")
        if not isinstance(error, joining.JoinEndpointUnreachable):
            return bad(f"membership: {error}", "check this host's cluster.directory, and the leader's log")
        if error.is_port_open:
            remedy = "this certificate is not accepted, or is of another CA; check both clocks, or join with a new token"
            return bad(f"membership: {error}", remedy)
        return bad(
            f"membership: {error}", "certificates renew through the leader's `cluster.listen`; open that port"
        )
    return good(f'membership: the leader admits "{roster.name}"')


async def _admission(config: FrontendConfig, address: str) -> Finding:
    """Test the TLS handshake without sending Hello, which would displace the running frontend."""
    _, host, port = split_address(address)
    try:
        ours = tls.MutualTls(config.tls, MemberRole.FRONTEND, SystemRuntime(lambda *_: None).now)
        async with asyncio.timeout(REACH_TIMEOUT_S):
            reader, writer = await asyncio.open_connection(host, port, ssl=ours.client_context)
    except (OSError, Refused) as error:
        remedy = (
            "set the clock that is wrong"
            if is_about_dates(error)
            else "use certificates of one CA on both sides"
        )
        return bad(f"link: no TLS with {address}: {tls.explain(error)}", remedy)
    try:
        ours.admit(cast(asyncio.Transport, writer.transport))
        async with asyncio.timeout(VERDICT_S):
            is_admitted = bool(await reader.read(1))
    except Refused as error:
        return bad(f"link: the backend at {address}: {error}", "issue it a new certificate")
    except OSError as error:
        is_admitted = isinstance(error, TimeoutError)  # it waits for our Hello
    finally:
        writer.transport.abort()
    if is_admitted:
        return good(f"link: the backend at {address} accepts this certificate")
    return bad(
        f"link: the backend at {address} rejects this certificate: it is revoked, or of another CA",
        "its log says why (link_refused); issue a new certificate",
    )


async def unreachable(address: str) -> OSError | None:
    kind, host, port = split_address(address)
    try:
        async with asyncio.timeout(REACH_TIMEOUT_S):
            if kind == "unix":
                _, writer = await asyncio.open_unix_connection(host)
            else:
                _, writer = await asyncio.open_connection(host, port)
    except OSError as error:
        return error
    writer.close()
    return None


def why(error: OSError) -> str:
    return error.strerror or str(error) or "no answer in time"
