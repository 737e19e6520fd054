"""The stage for loading an external node. Light peers need only its address, full peers also its chain."""

import asyncio
import secrets
from collections.abc import Callable, Mapping
from typing import Any

import psutil

from lnsim.chain.chain_control import Call, ChainControl, rpc_calls
from lnsim.chain.model import COINBASE_MATURITY
from lnsim.chain.template import subsidy_sat
from lnsim.metrics.recorder import MetricsRecorder
from lnsim.peers.gauges import answer_or_none
from lnsim.peers.hub import FLUSH_INTERVAL_S, InitialUtxos, peer_config
from lnsim.peers.worker.fleet import WorkerHost
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import all_of, wait_until
from lnsim.scenario.check import needs
from lnsim.scenario.model import PeersSpec, Scenario
from lnsim.scenario.network import peer_settings
from lnsim.scenario.workloads import FeeSpike
from lnsim.stages.real import ProcessStage
from lnsim.stages.target.target import ChainEndpoint, TargetNode, greet
from node.backend.store.identity import CHAIN_HASHES
from node.errors import Refused

# A regtest chain that was not started here: wallets with coins for a run's peers, and blocks at its command.

MAX_BLOCKS = 2_000  # for coins: a chain whose blocks pay little
REGTEST = "regtest"


class TargetChain(ChainControl):
    """Implements `lnsim.scenario.stage.StageChain`.

    Wallet names have the run's id: the chain may be reused.
    """

    def __init__(self, endpoint: ChainEndpoint, run_id: str) -> None:
        self.endpoint = endpoint
        self._rpc: Call = rpc_calls(endpoint.url, endpoint.user, endpoint.password)
        self._run_id = run_id
        self._wallets: list[str] = []
        super().__init__(self._rpc)

    def wallet(self, name: str) -> str:
        """The name of this peer's wallet in bitcoind."""
        return f"lnsim-{self._run_id}-{name}"

    async def check(self, *, changes_fees: bool) -> None:
        """Raises Refused, with a one-line reason, if a run cannot use this chain."""
        try:
            info = await self._rpc(None, "getblockchaininfo")
            if changes_fees:
                await self.set_feerate(None)
        except CallFailed as error:
            raise Refused(f"--chain {self.endpoint.url}: {error}") from error
        if info["chain"] != REGTEST:
            raise Refused(
                f"--chain {self.endpoint.url}: is on {info['chain']}, and blocks are made on {REGTEST} only"
            )

    async def wallet_msat(self, wallet: str) -> int:
        return await super().wallet_msat(self.wallet(wallet))

    async def endow(self, utxos_by_node: Mapping[str, InitialUtxos]) -> None:
        """Create a wallet for each name, with mature UTXOs. Raises CallFailed."""
        begin = height = await self.height()
        for name, initial_utxos in utxos_by_node.items():
            blocks = _blocks(initial_utxos, height)
            height += blocks
            if height - begin > MAX_BLOCKS:
                raise CallFailed(
                    f"{self.endpoint.url}: at block {begin} blocks pay next to nothing; start that chain anew"
                )
            await self._rpc(None, "createwallet", self.wallet(name))
            self._wallets.append(self.wallet(name))
            address = await self._rpc(self.wallet(name), "getnewaddress", "", "bech32")
            await self._rpc(None, "generatetoaddress", blocks, address)
        if utxos_by_node:
            await self.mine(COINBASE_MATURITY)

    async def leave(self) -> None:
        """Unload this run's wallets."""
        while self._wallets:
            await self._rpc(None, "unloadwallet", self._wallets.pop())


def _blocks(initial_utxos: InitialUtxos, height: int) -> int:
    """The number of blocks after `height` whose subsidies fund these UTXOs; at least one for each UTXO."""
    blocks = sat = 0
    while (
        blocks < initial_utxos.coins or sat < initial_utxos.coins * initial_utxos.coin_sat
    ) and blocks <= MAX_BLOCKS:
        blocks += 1
        sat += subsidy_sat(height + blocks)
    return blocks


RUN_ID_SIZE = 4  # bytes; tells the wallets of runs on one chain apart
POLL_INTERVAL_S = 0.25  # of peers for blocks, where the chain announces none to them
CLOSE_TIMEOUT_S = 10.0
LAST_GREETING_S = 15.0  # a node that was loaded may need a while to take somebody in again


class TargetStage(ProcessStage):
    """The stage of a `--target` run, which has neither the node's API nor its processes."""

    def __init__(
        self,
        scenario: Scenario,
        seed: int,
        recorder: MetricsRecorder,
        say: Callable[[str, str], None],
        *,
        target: TargetNode,
        network: str,
        chain: TargetChain | None = None,
        host: WorkerHost | None = None,
    ) -> None:
        """`network`: the one that the node named in its init."""
        super().__init__(scenario, seed, recorder, say, host)
        self.hub_id = target.node_id
        self.hub_address = target.address
        self.chain = self._chain = chain
        self._target = target
        self._network = network

    async def start(self) -> None:
        await all_of(self._endow(), self._hire())
        await self._populate()
        self._started(f"{len(self._workers)} workers up, aimed at {self.hub_id[:16]} on {self._network}")

    async def stop(self) -> None:
        """Sample the workers, close the run's channels, and check that the target still accepts connections."""
        await self._sample_workers()
        try:
            await self._close_channels()
            await self.workers_host.stop()
            await self._greet_again()
        finally:
            await self._supervisor.stop()
            if self._chain is not None:
                await answer_or_none(self._chain.leave())
            self._leave_place()

    def spare(self, pid: int) -> None:
        """The target is a child of this process: do not count it or its children as left behind by the run."""
        self._supervisor.spared.append(psutil.Process(pid))

    # the peers

    async def _endow(self) -> None:
        if self._chain is not None:
            await self._chain.endow(self._utxos_by_node())

    def _node_config(self, name: str) -> dict[str, Any]:
        assert self._chain is not None, "peers with channels were let through without a chain"
        endpoint = self._chain.endpoint
        chain = {"rpc_url": endpoint.url, "user": endpoint.user, "password": endpoint.password}
        config = peer_config(self._place, name, chain | {"zmq": endpoint.zmq}, FLUSH_INTERVAL_S)
        config["backend"]["bitcoind"]["wallet"] = self._chain.wallet(name)
        if not endpoint.zmq:
            config["backend"]["bitcoind"]["poll_interval_s"] = POLL_INTERVAL_S
        config["backend"] |= peer_settings(self.scenario, name, self.hub_id)
        return config

    def _swarm_config(self, spec: PeersSpec) -> dict[str, Any]:
        return {
            "hub_id": self.hub_id,
            "addresses": [self.hub_address],
            "chain_hash": CHAIN_HASHES[self._network].hex(),
        }

    # the end

    async def _close_channels(self) -> None:
        """Close the run's channels where possible, so that the target keeps none with a peer that is gone."""
        nodes = [node for group in self.groups.values() for node in group.nodes]

        async def closed() -> bool:
            answers = await asyncio.gather(*(calls(node).channels() for node in nodes))
            pairs = [(node, c) for node, own in zip(nodes, answers, strict=True) for c in own if c["usable"]]
            for node, channel in pairs:
                await calls(node).close(channel_id=channel["channel_id"])
            return not pairs

        if nodes and self._chain is not None:
            try:
                async with asyncio.timeout(CLOSE_TIMEOUT_S):
                    await wait_until(closed, CLOSE_TIMEOUT_S, "the run's channels closed", POLL_INTERVAL_S)
                await self._chain.mine(1)
            except (CallFailed, TimeoutError) as failure:
                self._tell("info", f"channels are left at the target: {str(failure) or 'it takes too long'}")

    async def _greet_again(self) -> None:
        """Check that the target still completes a handshake at the end of the run."""
        why = ""

        async def is_there() -> bool:
            nonlocal why
            try:
                await greet(self._target)
            except Refused as error:
                why = str(error)
                return False
            return True

        try:
            await wait_until(is_there, LAST_GREETING_S, "greeted", 1.0)
        except CallFailed:
            self._say("bad", f"the target takes in nobody any more: {why}")


async def prepare_target(
    scenario: Scenario,
    seed: int,
    recorder: MetricsRecorder,
    say: Callable[[str, str], None],
    target: TargetNode,
    endpoint: ChainEndpoint | None,
    host: WorkerHost | None = None,
) -> TargetStage:
    """Check that the node and its chain answer, before anything starts. Raises Refused."""
    network = await greet(target)
    chain = None
    if endpoint is not None:
        if network != REGTEST:
            raise Refused(f"--chain: {target.address} is on {network}, and blocks are made on regtest only")
        chain = TargetChain(endpoint, secrets.token_hex(RUN_ID_SIZE))
        await chain.check(changes_fees=needs(scenario, FeeSpike))
    return TargetStage(scenario, seed, recorder, say, target=target, network=network, chain=chain, host=host)
