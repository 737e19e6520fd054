"""A frontend's listeners and its row follow its host's address."""

import asyncio

import pytest
from joined_cluster import refusal
from msgspec.structs import replace
from ports import free_port

from node.config.loading import load
from node.config.model import FrontendConfig
from node.install.host import InstallHost
from node.install.join import JoinOptions, enrol_frontend
from node.install.moving import at_current_address
from node.membership import files, joining
from node.membership.join_protocol import MoveRequest

pytestmark = [pytest.mark.usefixtures("tls_leftovers"), pytest.mark.filterwarnings("ignore::ResourceWarning")]

LOST = "192.0.2.7"  # only ever bound, which fails


async def join(cluster, token, address):
    options = JoinOptions(name="pod", address=address, listen="127.0.0.1", port=free_port())
    return (
        await asyncio.to_thread(enrol_frontend, InstallHost(cluster.directory / "pod"), token, options)
    ).config


def hosts(cluster, config):
    registered = cluster.leader.membership.registry.rows["pod"].host
    return {registered, *(each.split(":")[0] for each in (config.proxy_listen, config.admin))}


@pytest.mark.parametrize("is_removed", [False, True])
async def test_joining_again_moves_it_and_moves_it_back(cluster, is_removed):
    token = await cluster.token(max_members=1, subnet="127.0.0.0/24")
    for address in ("127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.2", "127.0.0.3"):
        config = load(FrontendConfig, await join(cluster, token, address), {})
        assert hosts(cluster, config) == {address}
        assert config.listen.startswith("127.0.0.1:")
        if is_removed:
            await cluster.api.remove(name="pod")


async def test_at_a_start_it_replaces_an_address_that_the_host_has_lost(cluster):
    path = await join(cluster, await cluster.token(), "127.0.0.2")
    path.write_text(path.read_text().replace("127.0.0.2", LOST))
    config = load(FrontendConfig, path, {})
    files.keep_roster(config.cluster.path, replace(files.required_roster(config.cluster.path), host=LOST))
    started = await asyncio.to_thread(at_current_address, config)
    assert hosts(cluster, started) == {"127.0.0.1"}
    assert load(FrontendConfig, path, {}) == started


async def test_it_moves_neither_out_of_its_subnet_nor_to_another_host(cluster):
    token = await cluster.token(max_members=1, subnet="127.0.0.0/24")
    path = await join(cluster, token, "127.0.0.2")
    for address, why in (("127.0.1.2", "is for hosts in"), ("other.test", "the address that it calls from")):
        assert why in str(await refusal(join(cluster, token, address)))
    assert hosts(cluster, load(FrontendConfig, path, {})) == {"127.0.0.2"}
    await cluster.join(await cluster.token("balancer"), "lb")
    moving = asyncio.to_thread(joining.move, cluster.directory / "lb", MoveRequest())
    assert "only a frontend" in str(await refusal(moving))
