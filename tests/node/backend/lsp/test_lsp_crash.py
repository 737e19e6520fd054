"""B sells C a channel, which A pays for, and B or C is killed at any store or send boundary."""

import pytest
from crash_points import BLOCKS, at_every_commit, open_channel
from crash_world import PAY_TASK, World, copy
from wallets import rpc

from lnsim.stages.world import loop
from node.config.lsp import LspConfig
from node.config.model import ChannelConfig
from node.payment.lsps.rpc import Json

pytestmark = pytest.mark.exploration

AMOUNT_MSAT, FEE_MSAT = 50_000_000, 2_000_000
PREPAID = {
    "lsp_balance_sat": "100000",
    "client_balance_sat": "0",
    "required_channel_confirmations": 0,
    "funding_confirms_within_blocks": 6,
    "channel_expiry_blocks": 144,
    "announce_channel": False,
}


async def build(directory):
    settings = {"B": {"lsp": LspConfig(lsps1=True, lsps2=True)}}
    world = World(directory, settings=settings)
    await world.start()
    await open_channel(world, "A", "B")
    world.chain.mine(BLOCKS)
    await world.quiet()
    await world.stop()
    trusted = (world["B"].backend.node_id.hex(),)
    return world.chain, settings | {"C": {"channels": ChannelConfig(zero_conf_peers=trusted)}}


@pytest.fixture
def template(tmp_path_factory):
    directory = tmp_path_factory.mktemp("template")
    chain, settings = loop.run(build(directory))
    yield directory, chain, settings
    chain.close()


async def invoice_of(world, protocol):
    wallet, lsp = world["C"].backend, world["B"].backend.node_id
    if protocol == "lsps1":
        order = await wallet.lsp.transport.ask(lsp, "lsps1.create_order", PREPAID, Json)
        return order["payment"]["bolt11"]["invoice"]
    made = await wallet.commands.lsp_invoice(
        node_id=lsp.hex(), amount_msat=AMOUNT_MSAT, max_fee_msat=FEE_MSAT
    )
    return made["bolt11"]


async def go_on(world):
    """The clock stands still here, so the ticks are ours."""
    for _ in range(2):
        await world.quiet()
        if not world["B"].is_dead:
            world["B"].backend.lsp.on_tick()
    await world.quiet()


async def run(template, directory, protocol, victim, fuse):
    source, chain, settings = template
    copy(source, directory)
    world = World(directory, chain, seed=f"{victim}{fuse.commits_left}", settings=settings)
    await world.start()
    before, sent = (
        {name: node.balance_msat for name, node in world.nodes.items()},
        len(rpc(chain, "getrawmempool")),
    )
    bolt11 = await invoice_of(world, protocol)
    await world.quiet()
    world[victim].fuse = fuse
    world["A"].runtime.spawn(world["A"].backend.commands.pay(bolt11=bolt11), PAY_TASK)
    await go_on(world)
    world[victim].fuse = None
    died = await world.recover()
    await go_on(world)
    if world["A"].balance_msat == before["A"]:  # it failed, and the order is as good as before
        assert died
        await world["A"].backend.commands.resetpairs()
        world["A"].runtime.spawn(world["A"].backend.commands.pay(bolt11=bolt11), PAY_TASK)
        await go_on(world)

    world.check_channels(2)
    assert len(rpc(chain, "getrawmempool")) == sent + 1, "one funding transaction"
    (order,) = await world["B"].backend.commands.lsp_orders()
    assert (order["state"], order["paid_msat"]) == ("paid", FEE_MSAT)
    paid_msat = AMOUNT_MSAT if protocol == "lsps2" else FEE_MSAT
    grown_msat = {name: node.balance_msat - before[name] for name, node in world.nodes.items()}
    assert grown_msat == {"A": -paid_msat, "B": 100_000_000 + FEE_MSAT, "C": paid_msat - FEE_MSAT}
    totals = world["B"].backend.books.totals.sum
    assert totals.forward_fees_msat + totals.received_msat == FEE_MSAT
    await world.stop()
    return died


@pytest.mark.parametrize(
    ("protocol", "victim", "position"),
    [
        ("lsps2", "B", "before"),
        ("lsps2", "B", "durable"),
        ("lsps2", "C", "durable"),
        ("lsps1", "B", "durable"),
    ],
)
async def test_one_channel_is_opened_and_paid_for_once(template, tmp_path, protocol, victim, position):
    async def story(directory, fuse):
        return await run(template, directory, protocol, victim, fuse)

    assert await at_every_commit(story, tmp_path, victim, position) > 5
