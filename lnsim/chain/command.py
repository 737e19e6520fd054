"""`lnsim chain`: runs the embedded chain as a server of its own."""

import asyncio
import signal
import time
from pathlib import Path
from typing import Annotated

import msgspec
import typer

from lnsim.chain.server import HOST, ChainServer, ChainServerOptions, PortUnavailable

BAD_USAGE = 2
MAX_PORT = 65_535


def chain(
    *,
    datadir: Annotated[Path | None, typer.Option(help="Directory of the cookie and scratch files.")] = None,
    host: Annotated[str, typer.Option(help="Address on which RPC and ZMQ listen.")] = HOST,
    rpc_port: Annotated[
        int, typer.Option(min=0, max=MAX_PORT, help="JSON-RPC port; 0 takes a free one.")
    ] = 0,
    zmq_port: Annotated[
        int, typer.Option(min=0, max=MAX_PORT, help="ZMQ port, all topics; 0 takes a free one.")
    ] = 0,
    zmq_tx_port: Annotated[
        int, typer.Option(min=0, max=MAX_PORT, help="Second ZMQ port, since LND needs one for rawtx.")
    ] = 0,
    rpcuser: Annotated[str | None, typer.Option(help="RPC user, instead of a cookie.")] = None,
    rpcpassword: Annotated[str | None, typer.Option(help="RPC password, with --rpcuser.")] = None,
    blocks: Annotated[
        int, typer.Option(min=0, help="Initial blocks; the first coinbase matures after 101.")
    ] = 110,
    mine_every: Annotated[
        float | None, typer.Option(min=0.01, help="Mine a block at this interval, in seconds.")
    ] = None,
    disablewallet: Annotated[bool, typer.Option("--disablewallet", help="Serve no wallet RPCs.")] = False,
    blockfilterindex: Annotated[
        bool, typer.Option("--blockfilterindex", help="Serve BIP 158 block filters.")
    ] = False,
) -> None:
    """Run an in-memory regtest chain with bitcoind's JSON-RPC and ZMQ."""
    options = ChainServerOptions(
        datadir=datadir,
        host=host,
        rpc_port=rpc_port,
        zmq_port=zmq_port,
        zmq_tx_port=zmq_tx_port,
        user=rpcuser,
        password=rpcpassword,
        blocks=blocks,
        disablewallet=disablewallet,
        blockfilterindex=blockfilterindex,
    )
    try:
        asyncio.run(_serve(options, mine_every))
    except PortUnavailable as error:
        typer.echo(f"lnsim: {error}", err=True)
        raise typer.Exit(BAD_USAGE) from error


async def _serve(options: ChainServerOptions, mine_every_s: float | None) -> None:
    stop = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, stop.set)
    async with ChainServer(time.time, options) as server:
        typer.echo(msgspec.json.encode(server.endpoint).decode())
        while not stop.is_set():
            try:
                await asyncio.wait_for(stop.wait(), mine_every_s)
            except TimeoutError:
                server.node.mine()
