"""Concurrent wallet spends leave the anchor reserve intact."""

import asyncio

import pytest
from backend_bench import Bench, ask

from node.errors import Refused


@pytest.fixture
async def bench(chain, tmp_path):
    made = await Bench(tmp_path / "node", chain).start()
    await made.connect(made.peer("alice"), made.frontend())
    await made.open_from(made.peers[0])
    yield made
    assert not made.runtime.failures
    await made.drop()


async def little_left(bench) -> str:
    """The wallet has a million satoshis, and takes a while to say so; an address of somebody else."""
    others = bench.chain.client(f"another {bench.directory}")
    await others.rpc.call("createwallet", f"another {bench.directory}")
    client = bench.backend.client
    balance = client.wallet_balance
    more_sat = await balance() - 1_000_000

    async def slow():
        found = await balance()
        for _ in range(9):  # turns of the loop, until the answer is here
            await asyncio.sleep(0)
        return found - more_sat

    client.wallet_balance = slow
    return await others.new_address()


async def test_two_concurrent_withdrawals_leave_the_anchor_reserve(bench):
    most = {"address": await little_left(bench), "amount_sat": 600_000}
    ended = await asyncio.gather(*(ask(bench, "withdraw", **most) for _ in range(2)), return_exceptions=True)
    assert [isinstance(each, Refused) for each in ended] == [False, True]
    assert "anchor reserve" in str(ended[1])


async def test_a_withdrawal_and_a_channel_at_once_leave_what_closes_need(bench):
    bob = bench.peer("bob")
    await bench.connect(bob, bench.frontends[0])
    withdrawn = ask(bench, "withdraw", address=await little_left(bench), amount_sat=600_000)
    opened = ask(bench, "open", node_id=bob.node_id.hex(), funding_sat=600_000)
    ended = await asyncio.gather(withdrawn, opened, return_exceptions=True)
    assert [isinstance(each, Refused) for each in ended] == [False, True]
