"""Whole nodes in a world: they connect, open, pay, and all of it is the same again for the same seed."""

import asyncio
import os
import subprocess
import sys

import pytest

from lnsim.chain.embedded import EmbeddedBitcoind
from lnsim.stages.world.loop import run
from lnsim.stages.world.world import World
from node.config.model import BackendConfig, ChannelConfig, StandaloneConfig
from node.standalone import StandaloneNode

pytestmark = pytest.mark.exploration

elapse = asyncio.sleep  # virtual time: nobody waits


class Two:
    """Two standalone nodes with a channel between them."""

    def __init__(self, seed):
        self.world = World(seed)
        self.chain = EmbeddedBitcoind(self.world.now, datadir=self.world.directory)

    async def start(self):
        self.nodes = [self._node(name) for name in ("alice", "bob")]
        for node in self.nodes:
            await node.start()

    def _node(self, name):
        backend = BackendConfig(
            data_dir=str(self.world.directory / name),
            alias=name,
            flush_interval_s=0.2,
            channels=ChannelConfig(minimum_depth=1),
        )
        config = StandaloneConfig(listen="127.0.0.1:0", backend=backend)
        return StandaloneNode(config, self.world.process(name), self.chain.client(""), self.chain.hints())

    async def open(self):
        alice, bob = (node.commands for node in self.nodes)
        bob_id = self.nodes[1].node_id.hex()
        await alice.connect(node_id=bob_id, address=self.nodes[1].listen_address)
        await alice.open(node_id=bob_id, funding_sat=1_000_000, push_msat=500_000_000)
        self.chain.mine(6)
        async with asyncio.timeout(30):
            while not all([channel["usable"] for n in (alice, bob) for channel in await n.channels()]):  # noqa: C419 - a generator could not await
                await elapse(0.05)

    async def pay(self):
        alice, bob = (node.commands for node in self.nodes)
        for payer, payee in ((alice, bob), (bob, alice)):
            invoice = await payee.invoice(amount_msat=5_000_000, description="")
            paid = await payer.pay(bolt11=invoice["bolt11"])
            assert paid["status"] == "settled"

    async def stop(self):
        for node in self.nodes:
            await node.stop()
        self.chain.close()
        self.world.close()
        assert self.world.complaints == []


async def tell(seed):
    two = Two(seed)
    await two.start()
    await two.open()
    await two.pay()
    loop = asyncio.get_running_loop()
    assert loop.time() < 2.0
    await elapse(300)
    await two.pay()
    await two.stop()
    return f"{two.world.trace.lines} {two.world.trace.digest}"


def test_the_same_seed_is_the_same_trace_here_and_in_other_processes():
    first = run(tell(7))
    assert run(tell(7)) == first
    assert run(tell(8)) != first
    for hash_seed in ("1", "2"):
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        told = subprocess.run(
            [sys.executable, __file__, "7"], env=environment, capture_output=True, text=True, check=False
        )
        assert told.stdout.splitlines()[-1:] == [first], told.stderr


@pytest.mark.parametrize("seed", range(3))
def test_payments_settle_under_any_seed(seed):
    run(tell(seed))


if __name__ == "__main__":
    print(run(tell(int(sys.argv[1]))))
