"""The beginning and the end of a story in which a backend adopts sessions."""

from crash_payments import check_payments, start_paying
from crash_points import LAST_PLANS, order
from crash_world import World, copy


async def begin(template, directory, **options):
    source, chain, _ = template
    copy(source, directory)
    world = World(directory, chain, holding=True, **options)
    await world.start()
    await world.settle()
    return world, {name: node.balance_msat for name, node in world.nodes.items()}


async def finish(world, orders, before):
    """Everything ends well, and everyone can still pay everyone."""
    world.check_channels(2)
    settled = check_payments(world, orders, before)
    last = [await order(world, *plan) for plan in LAST_PLANS]
    start_paying(world, last)
    await world.quiet()
    world.check_channels(2)
    assert check_payments(world, [*orders, *last], before) == [*settled, *last]
    await world.stop()


def adopted(world):
    return sum(node.frontend.adopted for node in world.nodes.values())
