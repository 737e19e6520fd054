"""A real bitcoind as the chain of a run, in place of the embedded one."""

import secrets
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from lnsim.peers.foreign.driver import BitcoindAccess
from lnsim.process.api_client import CallFailed, ChainRpcClient
from lnsim.process.ports import LOOPBACK, ReservedPort
from lnsim.process.process import ExternalProgram, Supervisor

START_S = 60.0
WORK_QUEUE = 1_024  # each block makes every node of a run call at once, and not all implementations retry
MINER = "miner"  # the wallet that blocks pay


class BitcoindProcess:
    """`start` it; `close` it once its process is stopped."""

    def __init__(self, path: str, *, txindex: bool = True) -> None:
        """`txindex`: other implementations need it; without it a run shows that our node does not."""
        self._path = path
        self._txindex = txindex
        self._ports = [ReservedPort(LOOPBACK) for _ in range(3)]

    async def start(self, supervisor: Supervisor, directory: Path, blocks: int) -> dict[str, Any]:
        """Start it and mine `blocks`.

        Returns a ready line like `lnsim chain`'s. Raises ProcessFailed, CallFailed.
        """
        rpc, zmq_blocks, zmq_transactions = (port.number for port in self._ports)
        at = BitcoindAccess(
            port=rpc,
            user="lnsim",
            password=secrets.token_hex(16),
            zmq_blocks=f"tcp://{LOOPBACK}:{zmq_blocks}",
            zmq_transactions=f"tcp://{LOOPBACK}:{zmq_transactions}",
            cli=cli_for(self._path),
        )

        async def answers() -> bool:
            try:
                await at.wallet(None).call("getblockcount")
            except CallFailed:
                return False
            return True

        argv = command(self._path, directory, at, txindex=self._txindex)
        child = ExternalProgram("chain", argv, directory.parent, answers, START_S)
        await supervisor.supervise(child)
        await at.wallet(None).call("createwallet", MINER)
        address = await at.wallet(MINER).call("getnewaddress")
        await at.wallet(None).call("generatetoaddress", blocks, address)
        return {
            "rpc_url": f"http://{LOOPBACK}:{rpc}",
            "rpc_port": rpc,
            "user": at.user,
            "password": at.password,
            "zmq": at.zmq_blocks,
            "zmq_tx": at.zmq_transactions,
            "miner": MINER,
            "cli": at.cli,
        }

    def close(self) -> None:
        for port in self._ports:
            port.close()


def cli_for(bitcoind: str | None) -> str:
    """The bitcoin-cli beside it, or else ours, which is slower: Core Lightning runs it twice for every block."""
    if bitcoind is not None and (own := Path(bitcoind).with_name("bitcoin-cli")).exists():
        return str(own)
    return str(Path(sysconfig.get_path("scripts")) / "lnsim-bitcoin-cli")


async def version(chain: ChainRpcClient) -> str:
    """The user agent that it sends to its peers."""
    return str((await chain.call("getnetworkinfo"))["subversion"]).strip("/")


def command(path: str, directory: Path, at: BitcoindAccess, *, txindex: bool = True) -> Sequence[str]:
    """Its command line.

    It sets bech32 addresses, which can fund channels: Bitcoin Knots defaults to others.
    """
    return [
        path,
        "-regtest",
        f"-datadir={directory}",
        "-listen=0",
        "-connect=0",
        "-dnsseed=0",
        f"-txindex={txindex:d}",
        "-fallbackfee=0.00001",
        "-addresstype=bech32",
        "-changetype=bech32",
        f"-rpcworkqueue={WORK_QUEUE}",
        f"-rpcport={at.port}",
        f"-rpcuser={at.user}",
        f"-rpcpassword={at.password}",
        f"-zmqpubrawblock={at.zmq_blocks}",
        f"-zmqpubhashblock={at.zmq_blocks}",
        f"-zmqpubrawtx={at.zmq_transactions}",
    ]
