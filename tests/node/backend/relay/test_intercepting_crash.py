"""A gateway sells the preimages of forwards, and whoever takes part is killed at any store or send boundary."""

import pytest
from crash_points import BLOCKS, at_every_commit, open_channel
from crash_world import NOW_S, PAY_TASK, World, copy

from lnsim.stages.world import loop
from node.backend.payments.receiving import INVOICE_FEATURES
from node.channel.deadlines import MIN_FINAL_BLOCKS
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.payment import invoice as bolt11
from node.payment.invoice_fields import Bolt11RouteHintHop

pytestmark = pytest.mark.exploration

NOWHERE, USER = 5 << 40, b"u" * 32
PREIMAGES = {sha256(preimage): preimage for preimage in (b"1" * 32, b"2" * 32)}


async def build(directory):
    world = World(directory)
    await world.start()
    await open_channel(world, "A", "B")
    world.chain.mine(BLOCKS)
    await world.quiet()
    await world.stop()
    return world.chain


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    directory = tmp_path_factory.mktemp("template")
    chain = loop.run(build(directory))
    yield directory, chain
    chain.close()


def sold(world, payment_hash: bytes) -> str:
    """An invoice of a user behind B, which has no channel to it."""
    made = bolt11.Bolt11Invoice(
        network="regtest",
        amount_msat=30_000_000,
        timestamp_s=int(NOW_S),
        node_id=public_key(USER),
        payment_hash=payment_hash,
        payment_secret=bytes(32),
        description="",
        min_final_cltv_expiry_delta=MIN_FINAL_BLOCKS,
        route_hints=((Bolt11RouteHintHop(world["B"].backend.node_id, NOWHERE, 1_000, 0, 80),),),
        features=INVOICE_FEATURES,
    )
    return bolt11.encode(made, USER)


async def sell(commands) -> None:
    """Until it dies with the node, or its last forward is settled."""
    async for line in await commands.intercept():
        if (told := line["forward"]) is not None:
            preimage = PREIMAGES[bytes.fromhex(told["payment_hash"])].hex()
            place = {"channel_id": told["channel_id"], "htlc_id": told["htlc_id"]}
            await commands.answerforward(action="settle", preimage=preimage, **place)


async def run(template, directory, victim, fuse):
    source, chain = template
    copy(source, directory)
    world = World(directory, chain, seed=f"{victim}{fuse.commits_left}")
    await world.start()
    before = {name: node.balance_msat for name, node in world.nodes.items()}
    world["B"].runtime.spawn(sell(world["B"].backend.commands), PAY_TASK)
    await world.quiet()
    world[victim].fuse = fuse
    for payment_hash in PREIMAGES:
        paying = world["A"].backend.commands.pay(bolt11=sold(world, payment_hash))
        world["A"].runtime.spawn(paying, PAY_TASK)
    await world.quiet()
    world[victim].fuse = None
    died = await world.recover()
    if not world["B"].backend.interceptor.has_listener:
        world["B"].runtime.spawn(sell(world["B"].backend.commands), PAY_TASK)
        await world.quiet()
    world.check_channels(1)
    paid_msat = count = 0
    for payment_hash, preimage in PREIMAGES.items():
        payment, received_msat = world["A"].payment(payment_hash), world["B"].received_msat(payment_hash)
        if payment is None or payment.preimage is None:  # what it had not committed to is no HTLC afterwards
            assert (died, received_msat) == (True, 0)
            continue
        assert payment.preimage == preimage
        assert received_msat == payment.amount_msat + payment.fee_msat
        paid_msat, count = paid_msat + received_msat, count + 1
    grown_msat = {name: node.balance_msat - before[name] for name, node in world.nodes.items()}
    assert grown_msat == {"A": -paid_msat, "B": paid_msat, "C": 0}
    totals = world["B"].backend.books.totals.sum
    assert (totals.received, totals.received_msat) == (count, paid_msat)
    await world.stop()
    return died


@pytest.mark.parametrize("position", ["before", "durable", "one output"])
@pytest.mark.parametrize("victim", ["A", "B"])
async def test_killed_while_a_preimage_is_sold(template, tmp_path, victim, position):
    async def story(directory, fuse):
        return await run(template, directory, victim, fuse)

    assert await at_every_commit(story, tmp_path, victim, position) > 5
