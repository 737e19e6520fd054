"""Acts that arrive together go to the worker thread together, and stay independent of each other."""

import asyncio

from link_bench import FakeRuntime

from node.crypto.keys import public_key
from node.peer.handshake import HandshakeFailed, HandshakeInitiator
from node.runtime.handshakes import BATCH, HandshakeWorker

SECRET = b"\2" * 32


class CountingRuntime(FakeRuntime):
    hand_overs = 0

    async def run_blocking(self, lane, work):
        self.hand_overs += 1
        await asyncio.sleep(0)
        return work()


async def test_a_bad_or_abandoned_act_fails_no_other_of_its_batch():
    runtime = CountingRuntime()
    worker = HandshakeWorker(runtime, SECRET, 1_000)
    peers = [
        HandshakeInitiator(runtime.entropy(32), runtime.entropy(32), public_key(SECRET)) for _ in range(BATCH)
    ]
    acts = [bytes(50), peers[0].act_one(), *(peer.act_one() for peer in peers[1:])]
    bad, abandoned, *good = [asyncio.ensure_future(worker.act(worker.responder(), act)) for act in acts]
    await asyncio.sleep(0)
    abandoned.cancel()
    for peer, (act_two, _) in zip(peers[1:], await asyncio.gather(*good), strict=True):
        peer.act_two(act_two)
        assert peer.result.remote_static == public_key(SECRET)
    assert isinstance(bad.exception(), HandshakeFailed)
    assert (runtime.hand_overs, worker.waiting) == (2, 0)
