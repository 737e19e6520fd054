"""Benchmark: many force closes in one block. Measures the time to urgent sweeps, and event-loop stalls."""

import asyncio
import secrets
import time
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from lnsim.chain.keys import address_of
from lnsim.chain.model import COIN
from lnsim.commands.bench.fixtures.channels import (
    CAPACITY_SAT,
    FUNDING_DEPTH,
    ChannelPair,
    LocalNodeSecrets,
    PreparedClose,
)
from lnsim.commands.bench.fixtures.watched_backend import LoopStallMonitor
from lnsim.commands.bench.plan import BenchmarkPlan, Figures
from lnsim.peers.hub import HUB, MAX_OUTPUTS, InitialUtxos, NodeUnderTest, bitcoind_config
from lnsim.process.loop import new_runtime
from lnsim.process.waiting import wait_until
from node.backend.backend import Backend
from node.backend.chain.bitcoind.chain_client import ChainClient, Outpoint
from node.backend.store import identity
from node.backend.store.tables import CHANNELS
from node.bitcoin.transaction import parse
from node.config.model import BackendConfig, LogConfig
from node.crypto.derivation import node_secret
from node.runtime import gc_freeze, logs
from node.runtime.release import release
from node.runtime.zmq_client import ZmqSubscriber
from node.standalone import chain_client, open_store

CHEATS_EVERY = 4  # one peer in so many publishes a revoked commitment
BLOCK_S = 600.0
POLL_S = 0.25  # more often, the question would be part of the load
ASKED_AT_ONCE = 100


async def run(plan: BenchmarkPlan) -> Figures:
    """A backend with SQLite on disk and a chain in a process of its own; 1,000 peers close their channels in one block.

    Each channel holds one HTLC of ours and two of the peer's, whose preimages we know; every fourth peer
    publishes a revoked commitment. `urgent_s` is the time from that block until the mempool has a sweep of
    every output that the peer could claim later. `blocked_ms` is the backend's longest event-loop stall, from
    before the block until the next one has confirmed the claims. `turn_cpu_ms` is the CPU time of the loop's
    thread in a stall.
    """
    # each of the hundreds of breaches would be logged
    with logs.for_a_while(LogConfig(level="critical")):
        return await _run(plan)


async def _run(plan: BenchmarkPlan) -> Figures:
    hub = NodeUnderTest(plan.scratch("closes"), 0, _ignore)
    try:
        coins = plan.closes * CAPACITY_SAT // COIN + 2
        await hub.start_chain({HUB: InitialUtxos(coins=coins)})
        config = BackendConfig(
            data_dir=str(hub.directory / HUB),
            reconnect=False,
            bitcoind=msgspec.convert(bitcoind_config(hub.endpoint, HUB), type(BackendConfig().bitcoind)),
        )
        closings = await _channels(hub, config.directory, plan.closes)
        store = open_store(config)
        store.commit([(CHANNELS.put, [closing.row for closing in closings])])
        client, http = chain_client(config.bitcoind)
        hints = ZmqSubscriber(config.bitcoind.zmq)
        others = asyncio.all_tasks()
        backend = Backend(new_runtime(), config, client, store, release(), hints)
        try:
            await backend.start()
            gc_freeze.freeze_gc()  # as `lnnode backend` does
            return await _measure(hub, backend, client, closings)
        finally:
            await backend.stop()
            left = asyncio.all_tasks() - others  # as a rule its process ends now
            for task in left:
                task.cancel()
            await asyncio.gather(*left, return_exceptions=True)
            hints.close()
            await http.close()
    finally:
        await hub.stop()


def _ignore(kind: str, text: str) -> None:
    """Ignore a report: any failure shows as missing figures."""


async def _channels(hub: NodeUnderTest, directory: Path, count: int) -> list[PreparedClose]:
    """All funded by few transactions, in one block."""
    seed = identity.load_seed(directory, secrets.token_bytes(identity.SEED_SIZE), first=True)
    us = LocalNodeSecrets(node_secret(seed), identity.channel_seed(seed))
    height: int = await hub.chain.call("getblockcount")
    pairs = {pair.script: pair for pair in (ChannelPair(us, number, height) for number in range(count))}
    scripts, txs = list(pairs), []
    for start in range(0, count, MAX_OUTPUTS):
        amounts = {address_of(script): CAPACITY_SAT / COIN for script in scripts[start : start + MAX_OUTPUTS]}
        name = await hub.wallet(HUB).call("sendmany", "", amounts)
        txs.append(bytes.fromhex(await hub.chain.call("getrawtransaction", name)))
    await hub.mine(FUNDING_DEPTH)
    for tx in txs:
        for index, output in enumerate(parse(tx).outputs):
            if output.script in pairs:
                pairs[output.script].fund(tx, index, height + 1)
    return [pair.use(cheats=number % CHEATS_EVERY == 0) for number, pair in enumerate(pairs.values())]


async def _measure(
    hub: NodeUnderTest, backend: Backend, client: ChainClient, closings: Sequence[PreparedClose]
) -> Figures:
    watch = LoopStallMonitor()

    async def wait_for_sweeps(outpoints: Iterable[frozenset[Outpoint]]) -> None:
        missing = [outpoint for each in outpoints for outpoint in sorted(each)]

        async def are_out() -> bool:
            while missing and None not in await client.mempool_spenders(missing[-ASKED_AT_ONCE:]):
                del missing[-ASKED_AT_ONCE:]
            return not missing

        await wait_until(are_out, BLOCK_S, "a bid for each output", POLL_S)

    async def has_looked() -> bool:
        return backend.chain.sweeper.open.claims > 0

    async def all_is_taken() -> bool:
        return not backend.chain.sweeper.open.claims

    await backend.journal.settled()
    watching = asyncio.create_task(watch.run())
    try:
        commitments = [closing.commitment.hex() for closing in closings]
        await hub.chain.call("generateblock", await hub.miner.call("getnewaddress"), commitments)
        began_s = time.monotonic()
        await wait_for_sweeps(closing.urgent for closing in closings)
        urgent_s = time.monotonic() - began_s
        await wait_for_sweeps(closing.calm for closing in closings)
        await wait_until(has_looked, BLOCK_S, "all claims seen", POLL_S)
        await hub.mine(1)
        await wait_until(all_is_taken, BLOCK_S, "nothing left to claim", POLL_S)
        await asyncio.sleep(POLL_S)  # so that the last stall is counted too
    finally:
        watching.cancel()
    return {
        "urgent_s": urgent_s,
        "blocked_ms": watch.blocked_s * 1_000,
        "turn_cpu_ms": watch.cpu_s * 1_000,
    }
