"""Fresh machines for the guides; one cluster serves all tests of the multi-host guide, in their order."""

import asyncio
import shutil
from contextlib import closing

import pytest
import pytest_asyncio
from booted import own_cgroup
from deployed import Deployed
from hosts import Lan, give_up, lacking
from machine import Machines, install_wheel
from processes import require
from traffic import Traffic

TOOLS = {
    "haproxy": "haproxy",
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "nft": "nftables",
    "ip": "iproute2",
    "tc": "iproute2",
    "nsenter": "util-linux",
    "useradd": "passwd",
    "openssl": "openssl",
    "tor": "tor",
}


@pytest.fixture(scope="session")
def venv(tmp_path_factory):
    """What every machine has in /opt/lnnode."""
    if why := lacking():
        give_up(why)
    missing = sorted({package for tool, package in TOOLS.items() if shutil.which(tool) is None})
    if missing:
        give_up(f"apt-get install {' '.join(missing)}, or `make peers` as root")
    directory = tmp_path_factory.mktemp("wheel")
    yield install_wheel(directory)
    shutil.rmtree(directory)


@pytest.fixture
def machines(venv, tmp_path):
    with Lan() as lan, closing(Machines(lan, tmp_path, venv)) as made:
        yield made


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def site(venv, tmp_path_factory):
    """The machines of docs/operate/multi-host.md, before its first command."""
    require("ldk")
    with Lan() as lan:
        made = Deployed(lan, tmp_path_factory.mktemp("hosts"), venv)
        try:
            await made.prepare()
            yield made
        finally:
            await made.end()


@pytest_asyncio.fixture(scope="module", loop_scope="session")
async def traffic(site):
    """LDK, which stays connected from here on."""
    made = Traffic(site, await site.start_ldk())
    staying = asyncio.create_task(made.stay())
    yield made
    made.leaving.set()
    await staying


@pytest.fixture(scope="session")
def can_boot():
    """What hosts with systemd as their init need."""
    if why := lacking():
        give_up(why)
    tools = TOOLS | {"prometheus-alertmanager": "prometheus-alertmanager", "pg_createcluster": "postgresql"}
    tools |= {"systemctl": "systemd", "dbus-daemon": "dbus", "curl": "curl", "pgrep": "procps"}
    if missing := sorted({package for tool, package in tools.items() if shutil.which(tool) is None}):
        give_up(f"apt-get install {' '.join(missing)}")
    if own_cgroup() is None:
        give_up("systemd needs a cgroup v2 hierarchy")
