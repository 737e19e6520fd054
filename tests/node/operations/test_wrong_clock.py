"""A certificate that is not valid by this host's clock: the error names the clock, not the firewall."""

import asyncio
import datetime as dt
import ssl

import pytest

from node.config.cluster import MEMBER_FILE
from node.doctor.link import membership
from node.errors import Refused
from node.membership.files import keep_roster
from node.membership.join_protocol import BackendEntry, Roster
from node.membership.joining import sync
from node.runtime.tls.certificates import MemberRole, issue, new_authority
from tor.errors import TransientError
from tor.joining import _context, _request


@pytest.mark.parametrize("leaders_clock_days", [3, -100])
async def test_the_clock_is_named(tmp_path, leaders_clock_days):
    now = dt.datetime.now(dt.UTC)
    authority = new_authority(now - dt.timedelta(days=200), 1_000)
    backend = issue(authority, "one", MemberRole.BACKEND, now + dt.timedelta(days=leaders_clock_days), 90)
    frontend = issue(authority, "front", MemberRole.FRONTEND, now, 90)
    (tmp_path / "backend.pem").write_bytes(backend.certificate + backend.key)
    (tmp_path / MEMBER_FILE).write_bytes(frontend.certificate + frontend.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(tmp_path / "backend.pem")
    async with await asyncio.start_server(
        lambda _, writer: writer.close(), "127.0.0.1", 0, ssl=context
    ) as server:
        address, pem = f"127.0.0.1:{server.sockets[0].getsockname()[1]}", authority.certificate.decode()
        keep_roster(
            tmp_path, Roster("front", "frontend", "", "regtest", pem, (BackendEntry("one", "", address),))
        )

        with pytest.raises(Refused, match="compare the clocks") as caught:
            await asyncio.to_thread(sync, tmp_path)
        assert "firewall" not in str(caught.value)
        assert "clock" in (await asyncio.to_thread(membership, tmp_path)).mend
        with pytest.raises(TransientError, match="compare the clocks"):
            await asyncio.to_thread(_request, address, _context(pem), "GET", "ca", None)
