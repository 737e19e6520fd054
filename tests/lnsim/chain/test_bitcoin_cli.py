"""`lnsim-bitcoin-cli`, called as Core Lightning calls bitcoin-cli."""

import asyncio
import inspect
import sys
from types import UnionType
from typing import get_args, get_origin

import pytest

from lnsim.chain.bitcoin_cli import JSON_ARGUMENTS
from lnsim.chain.rpc.protocol import METHODS
from lnsim.chain.server import ChainServer, ChainServerOptions

START_S = 1_700_000_000.0


@pytest.fixture
async def cli(tmp_path):
    """`await cli("getblockhash", "0")`: exit status, stdout, stderr."""

    async with ChainServer(lambda: START_S, ChainServerOptions(user="alice", password="secret")) as server:

        async def call(*arguments: str, password: str = "secret") -> tuple[int, str, str]:
            port = f"-rpcport={server.endpoint.rpc_port}"
            always = ("-regtest", "-rpcclienttimeout=60", port, "-rpcuser=alice", "-stdinrpcpass", "-stdin")
            child = await asyncio.create_subprocess_exec(
                sys.executable,
                *("-c", "from lnsim.chain.bitcoin_cli import main; main()"),
                *(*always, arguments[0]),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                stderr=asyncio.subprocess.PIPE,
            )
            said, complained = await child.communicate("\n".join([password, *arguments[1:], ""]).encode())
            return child.returncode, said.decode(), complained.decode()

        call.chain = server.chain
        yield call


async def test_answers_are_printed_as_bitcoin_cli_does(cli):
    tip = cli.chain.tip
    assert await cli("getblockhash", "110") == (0, tip.hash[::-1].hex() + "\n", "")
    assert await cli("getblock", tip.hash[::-1].hex(), "0") == (0, tip.raw.hex() + "\n", "")
    assert await cli("gettxout", "11" * 32, "0") == (0, "", "")
    status, fees, _ = await cli("estimatesmartfee", "6", "ECONOMICAL")
    assert (status, '"feerate":0.00001000' in fees) == (0, True)


async def test_failures_have_the_rpcs_code_as_exit_status(cli):
    assert await cli("getblockhash", "999") == (
        8,
        "",
        "error code: -8\nerror message:\nBlock height out of range\n",
    )
    status, _, why = await cli("getblockcount", password="wrong")
    assert (status, "Authorization failed" in why) == (1, True)


def test_every_argument_that_is_no_text_is_sent_as_json():
    def kinds(annotation) -> set:
        union = get_args(annotation) if isinstance(annotation, UnionType) else (annotation,)
        return {get_origin(kind) or kind for kind in union}

    wanted = {}
    for name, method in METHODS.items():
        parameters = list(inspect.signature(method).parameters.values())[1:]
        if places := tuple(n for n, p in enumerate(parameters) if str not in kinds(p.annotation)):
            wanted[name] = places
    assert wanted == JSON_ARGUMENTS
