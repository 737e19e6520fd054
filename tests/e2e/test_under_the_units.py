"""What the systemd units rely on: a link socket for another user, and a clear word on where backups may go."""

import asyncio
import stat
import subprocess

import pytest
from missing import missing

from lnsim.peers.hub import HUB, InitialUtxos, NodeUnderTest
from lnsim.process.process import command
from node.errors import Refused
from node.runtime.http.api_client import ApiAccess, call

pytestmark = pytest.mark.e2e

READ_ONLY = 'mount --bind -o ro "$0" "$0" && exec "$@"'


async def test_the_link_is_shared_and_a_read_only_backup_target_names_the_remedy(tmp_path):
    if (await asyncio.to_thread(subprocess.run, ["unshare", "-rm", "true"], check=False)).returncode:
        missing("a mount namespace: `unshare -rm` fails on this machine")
    protected, link = tmp_path / "protected", tmp_path / "link.sock"
    protected.mkdir()
    hub = NodeUnderTest(tmp_path, 0, lambda *_: None)
    try:
        await hub.start_chain({HUB: InitialUtxos()})
        argv = ["unshare", "-rm", "sh", "-c", READ_ONLY, str(protected), *command("lnnode"), "backend"]
        await hub.start_backend({"link": f"unix:{link}", "link_group_access": True}, argv)
        api = tmp_path / HUB / "api.sock"
        assert [stat.S_IMODE(each.stat().st_mode) for each in (link, api)] == [0o660, 0o600]
        with pytest.raises(Refused, match=r"Read-only.*/var/backups/lnnode"):
            await asyncio.to_thread(call, ApiAccess(f"unix:{api}"), "backup", target=str(protected / "copy"))
    finally:
        await hub.stop()
