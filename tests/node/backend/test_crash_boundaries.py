"""A backend that is killed at any store, send or publish boundary takes up everything where it was.

Every transaction that a node makes while payments run is a place to die: before it is durable, after it with nothing
said, and with one or two of its outputs out.
"""

import contextlib

import pytest
from crash_payments import check_payments, start_paying
from crash_points import (
    BLOCKS,
    POSITIONS,
    at_every_commit,
    build,
    open_channel,
)
from crash_world import OPEN_TASK, Fuse, World, copy
from wallets import ON_BUILTIN

from lnsim.stages.world import loop
from node.errors import Refused

pytestmark = pytest.mark.exploration


@pytest.fixture(scope="module")
def template(tmp_path_factory):
    directory = tmp_path_factory.mktemp("template")
    chain, orders, last = loop.run(build(directory))
    yield directory, chain, orders, last
    chain.close()


async def run(template, directory, victim, fuse, again=None, seed=0):
    """One life and death; whether the victim died at all."""
    source, chain, orders, last = template
    copy(source, directory)
    world = World(directory, chain, seed=seed)
    await world.start()
    world.check_channels(2)
    before = {name: node.balance_msat for name, node in world.nodes.items()}
    world[victim].fuse = fuse
    start_paying(world, orders)
    await world.quiet()
    world[victim].fuse = None
    died = await world.recover(again)
    if again is not None:
        world[victim].fuse = None
        await world.recover()
    world.check_channels(2)
    settled = check_payments(world, orders, before)
    if not died:
        assert settled == [each for each in orders if each.is_known]
    start_paying(world, last)
    await world.quiet()
    world.check_channels(2)
    assert check_payments(world, [*orders, *last], before) == [*settled, *last]
    await world.stop()
    return died


@pytest.mark.parametrize("position", POSITIONS)
@pytest.mark.parametrize("victim", ["B", "A", "C"])
async def test_killed_while_payments_run(template, tmp_path, victim, position):
    async def story(directory, fuse):
        return await run(template, directory, victim, fuse, seed=f"{victim}{position}")

    assert await at_every_commit(story, tmp_path, victim, position) > 10


@pytest.mark.parametrize("position", POSITIONS)
async def test_killed_again_while_it_recovers(template, tmp_path, position):
    async def story(directory, fuse):
        again = Fuse(fuse.commits_left % 5, fuse.outputs_left)
        return await run(template, directory, "B", fuse, again, seed=position)

    assert await at_every_commit(story, tmp_path, "B", position) > 10


async def open_both(directory, victim, fuse, wallet_kind):
    """Two channels are opened; whether the victim died of it."""
    world = World(directory, seed=victim, wallet_kind=wallet_kind)
    await world.start()
    await world.endow()
    world[victim].fuse = fuse
    for opener, accepter in ("AB", "BC"):
        world[opener].runtime.spawn(try_to_open(world, opener, accepter), OPEN_TASK)
    await world.quiet()
    world.chain.mine(BLOCKS)
    await world.quiet()
    world[victim].fuse = None
    died = await world.recover()
    world.chain.mine(BLOCKS)
    await world.quiet()
    opened = await world.check_fundings()
    await world.check_wallets()
    assert world.faults == []
    assert died or opened == 2
    await world.stop()
    world.chain.close()
    return died


async def try_to_open(world, opener, accepter):
    with contextlib.suppress(Refused):
        await open_channel(world, opener, accepter)


@pytest.mark.parametrize("position", POSITIONS)
@ON_BUILTIN
@pytest.mark.parametrize("victim", ["B", "A", "C"])
async def test_killed_while_channels_open(tmp_path, victim, position, wallet_kind):
    async def story(directory, fuse):
        return await open_both(directory, victim, fuse, wallet_kind)

    assert await at_every_commit(story, tmp_path, victim, position) >= 3
