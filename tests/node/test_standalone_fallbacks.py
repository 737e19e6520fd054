"""A node with two bitcoinds over real HTTP and ZMQ: what `doctor`, the API and the metrics say of them."""

from contextlib import AsyncExitStack

from ports import HOST, free_port

from lnsim.chain.server import ChainServer, ChainServerOptions
from lnsim.process.waiting import wait_until
from node.backend import metrics
from node.config.bitcoind import BitcoindConfig, BitcoindFallbackConfig
from node.config.model import BackendConfig, StandaloneConfig
from node.doctor import backend as doctor
from node.doctor.finding import Severity
from node.runtime.runtime import SystemRuntime
from node.standalone import StandaloneNode

NOW_S = 1_760_000_000.0


def follow(server, other):
    for block_hash in other.chain.ledger.active[server.chain.height + 1 :]:
        server.chain.submit_block(other.chain.block(block_hash).raw)


async def findings(config):
    return [(each.level, each.text) async for each in doctor.chain(config, NOW_S)]


async def test_the_operator_sees_a_failover(tmp_path):
    failures = []
    async with (
        AsyncExitStack() as first_runs,
        ChainServer(lambda: NOW_S, ChainServerOptions(blocks=0, disablewallet=True)) as second,
    ):
        first = await first_runs.enter_async_context(ChainServer(lambda: NOW_S, ChainServerOptions(blocks=5)))
        one, two = first.endpoint, second.endpoint
        fallback = BitcoindFallbackConfig(two.rpc_url, two.user, two.password, zmq=two.zmq)
        bitcoind = BitcoindConfig(one.rpc_url, one.user, one.password, zmq=one.zmq, fallbacks=(fallback,))
        config = BackendConfig(data_dir=str(tmp_path), bitcoind=bitcoind)
        name = f"chain: the fallback {two.rpc_url}"
        assert (Severity.WARNING, f"{name} is at block 0, and the first bitcoind at 5") in await findings(
            config
        )
        follow(second, first)
        assert (Severity.GOOD, f"{name} is at block 5") in await findings(config)

        runtime = SystemRuntime(lambda _, error: failures.append(error))
        node = StandaloneNode(StandaloneConfig(listen=f"{HOST}:{free_port()}", backend=config), runtime)
        await node.start()
        try:
            await first_runs.aclose()
            second.node.mine()

            async def has_moved():
                return node.backend.chain.height == 6

            await wait_until(has_moved, 30, "the fallback's block", pause_s=0.02)
            shown = (await node.commands.getinfo())["bitcoinds"]
            assert [(each["standing"], each["in_use"]) for each in shown] == [
                ("away", False),
                ("synced", True),
            ]
            (alarm,) = [each for each in await node.commands.alarms() if one.rpc_url + " is" in each["text"]]
            assert alarm["text"].startswith(f"bitcoind {one.rpc_url} is away: ")
            samples = {
                (each.name, *each.labels.values()): each.value
                for family in metrics.gather(node.backend)
                for each in family.samples
            }
            assert samples["lnnode_bitcoind_standing", one.rpc_url, "away"] == 1
            assert samples["lnnode_bitcoind_height", two.rpc_url] == 6
            assert samples["lnnode_bitcoind_switches_total",] == samples["lnnode_chain_up",] == 1
            assert Severity.BAD not in dict(await findings(config))
        finally:
            await node.stop()
    assert not failures
