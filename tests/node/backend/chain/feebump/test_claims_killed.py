"""A backend killed at any bitcoind call during a sweep claims the rest after its restart, once."""

import asyncio
from contextlib import closing

import pytest
from force_closes import close, left, mine
from forwards import PREIMAGE, forward
from wallets import ON_BOTH_WALLETS, ON_BUILTIN

from lnsim.chain.embedded import EmbeddedBitcoind
from node.channel import effects as fx
from node.channel.onchain.spends import SETTLED_BLOCKS
from node.wire.features import ChannelType

pytestmark = [pytest.mark.exploration, ON_BUILTIN]

POINTS = range(1, 18, 4)  # it asks a score


@pytest.fixture
def chain():
    """One for each test: the blocks of earlier tests would slow every call of the miner's wallet."""
    with closing(EmbeddedBitcoind(lambda: 1_760_000_000.0, blocks=130)) as node:
        node.txindex = False
        yield node


class MortalClient:
    """Answers so many questions; then whoever asks is dead, and hears nothing for ever."""

    def __init__(self, chain: "MortalChain", client) -> None:
        self._chain, self._client = chain, client

    def __getattr__(self, name: str):
        method = getattr(self._client, name)

        async def ask(*arguments, **named):
            if self._chain.left == 0:
                self._chain.is_dead.set()
                await asyncio.Future()
            self._chain.left -= 1
            return await method(*arguments, **named)

        return ask


class MortalChain:
    def __init__(self, chain) -> None:
        self._chain = chain
        self.left = -1  # questions; below zero: for ever
        self.is_dead = asyncio.Event()

    def __getattr__(self, name: str):
        return getattr(self._chain, name)

    def client(self, wallet=None):
        return MortalClient(self, self._chain.client(wallet))


@pytest.mark.parametrize("questions", POINTS)
@ON_BOTH_WALLETS
async def test_killed_while_it_claims_it_goes_on_after_a_restart(chain, start_bench, questions) -> None:
    mortal = MortalChain(chain)
    bench = await start_bench(mortal)
    await bench.between_two(ChannelType(anchors=True))
    alice, bob = bench.peers
    forward(bench, PREIMAGE)
    await bench.settle()
    await close(bench, bob)
    record = bench.record(bob)
    expiry = next(iter(record.channel.offered.values())).cltv_expiry
    await mine(bench, expiry - chain.chain.height - 1)

    mortal.left = questions
    chain.mine(1)
    await bench.until(mortal.is_dead.is_set)
    for _ in range(200):  # turns in which it may still do what it can without an answer
        await asyncio.sleep(0)
    await bench.drop()
    mortal.left = -1
    await bench.start()

    record = bench.record(bob)
    await bench.connect(alice, bench.frontend())
    await mine(bench, SETTLED_BLOCKS + 3)
    assert alice.told(fx.HtlcFailed)
    await mine(bench, 144)
    assert left(record) == []
    assert await bench.backend.wallet.locked() == frozenset()
