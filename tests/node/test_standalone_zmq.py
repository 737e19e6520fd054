"""A standalone node that is given a ZMQ endpoint hears of blocks by it."""

from ports import HOST, free_port

from lnsim.chain.server import ChainServer
from lnsim.process.waiting import wait_until
from node.config.model import BackendConfig, BitcoindConfig, StandaloneConfig
from node.runtime.runtime import SystemRuntime
from node.standalone import StandaloneNode

NEVER_S = 3_600.0


async def test_blocks_arrive_without_polling(tmp_path):
    failures = []
    async with ChainServer(lambda: 1_760_000_000.0) as server:
        at = server.endpoint
        bitcoind = BitcoindConfig(
            url=at.rpc_url, user=at.user, password=at.password, zmq=at.zmq, poll_interval_s=NEVER_S
        )
        backend = BackendConfig(data_dir=str(tmp_path), bitcoind=bitcoind)
        config = StandaloneConfig(listen=f"{HOST}:{free_port()}", backend=backend)
        node = StandaloneNode(config, SystemRuntime(lambda _, error: failures.append(error)))
        await node.start()
        chain = node.backend.chain

        async def is_idle():
            return chain._watcher._told is not None

        async def has_moved():
            server.node.mine()  # again and again: what is published before the subscription is lost
            return chain.height > height

        try:
            await wait_until(is_idle, 20, "the first round", pause_s=0.01)
            height = chain.height
            await wait_until(has_moved, 20, "a block by ZMQ", pause_s=0.05)
            assert not failures
        finally:
            await node.stop()
