"""What several commands share: options, the choice of a seed, and error reporting."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, NoReturn

import typer

from node.errors import Refused
from node.inputs.text import printable_lines

FALLS_SHORT = 1  # exit statuses
BAD_USAGE = 2  # the user can fix it
INTERRUPTED = 130
MAX_SEED = 1_000_000

TargetNode = Annotated[
    str,
    typer.Option(metavar="NODE_ID@HOST:PORT", help="Test a running node of any implementation instead."),
]
ChainUrl = Annotated[
    str, typer.Option(metavar="URL", help="http://USER:PASSWORD@HOST:PORT, the target's regtest RPC.")
]
ChainCookie = Annotated[
    Path | None, typer.Option(help="bitcoind's .cookie file, instead of a user and password.")
]
Prometheus = Annotated[
    str,
    typer.Option(
        metavar="[HOST:]PORT", help="Serve live metrics for Prometheus here; a port alone is on loopback."
    ),
]
Seed = Annotated[int | None, typer.Option(help="RNG seed. Default: the file's, or a random one.")]
Overrides = Annotated[
    list[str] | None, typer.Option("--set", help="Override a scenario field: PATH=VALUE. Repeatable.")
]
Bitcoind = Annotated[
    bool, typer.Option("--bitcoind", help="Start Bitcoin Core on regtest in place of the embedded chain.")
]


def chosen_seed(*wanted: int | None) -> int:
    """The first that is given, or a random one."""
    return next((seed for seed in wanted if seed is not None), secrets.randbelow(MAX_SEED))


def fail(text: str, status: int = BAD_USAGE) -> NoReturn:
    typer.echo(f"lnsim: {printable_lines(text)}", err=True)
    raise typer.Exit(status)


@contextmanager
def refusing() -> Iterator[None]:
    """Turn a Refused into a one-line error and an exit. Also a decorator."""
    try:
        yield
    except Refused as error:
        fail(str(error))
