"""A crash world with channels, and a story repeated with a crash at each commit."""

from itertools import count

from crash_payments import Order
from crash_world import Fuse, World

FUNDING_SAT = 1_000_000
PUSH_MSAT = 400_000_000
BLOCKS = 6
PLANS = (
    ("A", "C", 50_000_000, True),
    ("C", "A", 30_000_000, True),
    ("B", "C", 20_000_000, True),
    ("A", "B", 10_000_000, True),
    ("A", "C", 7_000_000, False),
    ("A", "C", 100_000, True),  # trimmed
)
LAST_PLANS = (("A", "C", 1_000_000, True), ("C", "A", 2_000_000, True))
POSITIONS = {"before": None, "durable": 0, "one output": 1, "two outputs": 2}


async def order(world, payer, payee, amount_msat, known):
    node = world[payee].backend
    made = await node.commands.invoice(amount_msat=amount_msat, expiry_s=1_000_000)
    payment_hash = bytes.fromhex(made["payment_hash"])
    if not known:
        node.journal.write("DELETE FROM invoices WHERE payment_hash = ?", payment_hash)
    return Order(payer, payee, amount_msat, made["bolt11"], payment_hash, known)


async def open_channel(world, opener, accepter):
    node_id = world[accepter].backend.node_id.hex()
    await world[opener].backend.commands.open(
        node_id=node_id, funding_sat=FUNDING_SAT, push_msat=PUSH_MSAT, announce=False
    )


async def build(directory, **options):
    """A world with channels and invoices, put to rest: its chain, and what will be paid."""
    world = World(directory, **options)
    await world.start()
    await open_channel(world, "A", "B")
    await open_channel(world, "B", "C")
    world.chain.mine(BLOCKS)
    await world.quiet()
    world.check_channels(2)
    orders = [await order(world, *plan) for plan in PLANS]
    last = [await order(world, *plan) for plan in LAST_PLANS]
    await world.quiet()
    await world.stop()
    return world.chain, orders, last


async def at_every_commit(run, directory, victim, position):
    """Run again and again, until the victim outlives the story; how often it did not."""
    for commit in count():
        fuse = Fuse(commit, POSITIONS[position])
        try:
            died = await run(directory / str(commit), fuse)
        except BaseException as error:
            error.add_note(f"{victim} killed at commit {commit}: {position}")
            raise
        if not died:
            return commit
    raise AssertionError
