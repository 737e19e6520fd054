"""Moving a channel on, so that a copy of the database becomes stale."""

from backend_bench import assert_agree

from node.channel import events as ev
from node.crypto.hashes import sha256


async def update(bench, alice, number=1):
    """One HTLC comes and goes: each side revokes two commitments."""
    add = ev.Add(99, 5_000_000, sha256(b"%d" % number), bench.chain.chain.height + 100, bytes(1366))
    alice.do(alice.half, add)
    await bench.settle()
    assert_agree(bench.record(alice), alice.half)
