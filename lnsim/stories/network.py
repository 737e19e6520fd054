"""The processes of one story: a chain, two funded nodes and the proxies between them."""

import re
import shutil
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from msgspec.structs import replace

from lnsim.chain.chain_control import ChainControl, over_rpc
from lnsim.peers.foreign.bitcoind import BitcoindProcess
from lnsim.peers.foreign.driver import COINS, NodeDriver, require
from lnsim.peers.foreign.external_nodes import bitcoind_of, fund_wallets, start_node
from lnsim.peers.hub import NodeUnderTest
from lnsim.process.api_client import CallFailed, ChainRpcClient
from lnsim.process.ports import LOOPBACK
from lnsim.process.waiting import all_of, wait_until
from lnsim.stories.implementations import IMPLEMENTATIONS, OURS
from lnsim.stories.model import MAX_SAT, SIDES, Side, Story, other
from lnsim.stories.proxies import FeeEstimateProxy, PeerProxy
from node.inputs.text import printable

SYNC_S = 240.0  # for a day of blocks
CONNECT_S = 90.0
STOP_S = 30.0
POLL_S = 0.25
UTXO_SAT = 2 * MAX_SAT
MAX_LINE_CHARACTERS = 500


def programs(story: Story) -> dict[str, str]:
    """The paths of the programs that it needs, by implementation. Raises ProgramMissing."""
    names = sorted({story.a.implementation, story.b.implementation} - {OURS})
    paths = {name: require(IMPLEMENTATIONS[name].driver.program, name) for name in names}
    if not story.embedded_chain:
        paths["bitcoind"] = require("bitcoind", "a story without the embedded chain")
    return paths


class StoryNetwork:
    """`start` it first. Its methods raise CallFailed and ProcessFailed."""

    def __init__(self, story: Story, directory: Path) -> None:
        self.story = story
        self.drivers: dict[Side, NodeDriver] = {}
        self.crashes: list[str] = []
        self._hub = NodeUnderTest(directory, 0, self._report)  # for its chain and its supervisor alone
        self._read_bytes = dict.fromkeys(SIDES, 0)

    def _report(self, kind: str, text: str) -> None:
        if kind == "bad":
            self.crashes.append(text)

    async def start(self, stack: AsyncExitStack) -> None:
        """What has to be stopped goes onto the stack."""
        hub = self._hub
        stack.push_async_callback(hub.stop)
        paths = programs(self.story)
        if "bitcoind" in paths:
            hub.chain_program = BitcoindProcess(paths["bitcoind"])
        await hub.start_chain({}, len(SIDES) * COINS * UTXO_SAT)
        self.rpc = hub.chain
        self.chain = over_rpc(hub.endpoint["rpc_url"], hub.endpoint["user"], hub.endpoint["password"])
        self.fees = FeeEstimateProxy(hub.endpoint["rpc_url"])
        stack.push_async_callback(self.fees.stop)
        await self.fees.start()
        bitcoind = replace(bitcoind_of(hub), port=self.fees.port)
        for side in SIDES:
            node = self.story.node(side)
            kind, name = IMPLEMENTATIONS[node.implementation], f"{side}-{node.implementation}"
            (directory := hub.directory / name).mkdir()
            driver = self.drivers[side] = kind.driver(
                paths.get(node.implementation, ""), name, directory, bitcoind
            )
            driver.settings, driver.route_s = (*kind.settings, *node.options), 0.0
            stack.push_async_callback(driver.leave)
        self.proxy = PeerProxy(self.story.dialer, self.drivers[other(self.story.dialer)].port)
        stack.push_async_callback(self.proxy.stop)
        await self.proxy.start()
        stack.push_async_callback(self._stop_nodes)
        await all_of(*(start_node(driver, hub) for driver in self.drivers.values()))
        await fund_wallets(hub, dict.fromkeys(self.drivers.values(), (COINS, UTXO_SAT)))

    async def _stop_nodes(self) -> None:
        supervisor = self._hub.supervisor
        await supervisor.stop([d.name for d in self.drivers.values() if d.name in supervisor.children])

    async def stop_node(self, side: Side, *, kill: bool) -> None:
        child = self._hub.supervisor.children[self.drivers[side].name]
        if kill:
            child.kill()
        await child.stop(STOP_S)

    async def start_node(self, side: Side) -> None:
        await self._hub.supervisor.start_again(self.drivers[side].name)

    async def connect(self) -> None:
        """Dial until both are connected, without waiting for a node's own backoff."""
        dialer, listener = self.drivers[self.story.dialer], self.drivers[other(self.story.dialer)]

        async def is_connected() -> bool:
            with suppress(CallFailed):  # it may be dialling by itself
                if not await dialer.connected(listener.node_id):
                    await dialer.connect(listener.node_id, LOOPBACK, self.proxy.port)
                return await dialer.connected(listener.node_id) and await listener.connected(dialer.node_id)
            return bool(self.crashes)

        await wait_until(is_connected, CONNECT_S, "the nodes are connected", POLL_S)

    async def sync(self) -> None:
        """Wait until the running nodes have processed every block."""
        height, children = await self.chain.height(), self._hub.supervisor.children

        async def is_synced() -> bool:
            with suppress(CallFailed):  # a step beside this one restarts it
                running = [driver for driver in self.drivers.values() if children[driver.name].is_up]
                return all([await driver.height() >= height for driver in running])
            return False

        await wait_until(is_synced, SYNC_S, f"the nodes have block {height}", POLL_S)

    def new_logged_errors(self) -> Iterator[tuple[Side, str]]:
        """The warnings and errors that the nodes have logged since the last call."""
        for side in SIDES:
            pattern = re.compile(IMPLEMENTATIONS[self.story.node(side).implementation].error_pattern)
            with self._log(side).open("rb") as log:
                log.seek(self._read_bytes[side])
                lines = [line for line in log if line.endswith(b"\n")]
            self._read_bytes[side] += sum(map(len, lines))
            texts = (line.decode(errors="replace").strip() for line in lines)
            yield from (
                (side, printable(text[:MAX_LINE_CHARACTERS])) for text in texts if pattern.search(text)
            )

    def _log(self, side: Side) -> Path:
        driver, own = self.drivers[side], IMPLEMENTATIONS[self.story.node(side).implementation].log
        return driver.directory / own if own else self._hub.directory / f"{driver.name}.log"

    def read_log(self, side: Side) -> str:
        return self._log(side).read_text(errors="replace")

    def copy_logs(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        for side, driver in self.drivers.items():
            with suppress(FileNotFoundError):  # it never started
                shutil.copy(self._log(side), directory / f"{driver.name}.log")


async def reorg(rpc: ChainRpcClient, chain: ChainControl, depth: int, *, empty: bool) -> None:
    """A reorg that loses no transaction.

    `invalidateblock` evicts those whose locktime is a lost height, which a switch to a longer chain does not. Core
    Lightning's fundings have such a locktime, and it broadcasts them again only when it starts.
    """
    height, txs = await chain.height(), list[str]()
    for lost_height in range(height - depth + 1, height + 1):
        block = await rpc.call("getblock", await rpc.call("getblockhash", lost_height), 2)
        txs += [tx["hex"] for tx in block["tx"][1:]]
    for txid in await rpc.call("getrawmempool"):
        with suppress(CallFailed):  # replaced meanwhile
            txs.append(await chain.transaction(txid))
    await chain.reorg(depth, empty=empty)
    for tx in txs * 2:  # a child may come before its parent
        with suppress(CallFailed):  # mined again, or replaced
            await rpc.call("sendrawtransaction", tx)
