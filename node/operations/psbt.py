"""`lnnode psbt`: open channels with the coins of an external wallet."""

import base64
import json
import sys
from pathlib import Path
from typing import Annotated

import typer

from node.access.command_client import CommandClient
from node.bitcoin.psbt import MAGIC
from node.errors import Invalid
from node.inputs.durations import seconds
from node.inputs.files import decode_text
from node.inputs.json_files import parse_json
from node.operations.aliases import Aliases
from node.operations.daily import (
    OPEN_ANSWER_S,
    AsJson,
    ChannelPairs,
    Private,
    connected,
    peers_and_amounts,
    print_json,
    print_opened,
    print_table,
)
from node.operations.node_options import with_node_options
from node.schema.opening import PsbtOpen

MAX_PSBT_BYTES = 700_000  # in base64, it fits into a request
SAT_PER_BTC = 100_000_000

app = typer.Typer(no_args_is_help=True, help="Open channels with the coins of an external wallet.")
OpenId = Annotated[str, typer.Argument(help="From `lnnode psbt open` or `lnnode psbt list`.")]


@app.command("open")
@with_node_options
def open_channels(
    node: CommandClient,
    channels: ChannelPairs,
    private: Private = False,
    timeout: Annotated[str, typer.Option(help="How long the wallet has to sign: 90s, 10m.")] = "10m",
    as_json: AsJson = False,
) -> None:
    """Agree on channels with their peers, and print the outputs that the external wallet has to pay."""
    wanted, timeout_s = peers_and_amounts(channels), round(seconds(timeout))
    asked = connected(node, wanted, private=private)
    made = node.within(OPEN_ANSWER_S).openpsbt(channels=asked, timeout_s=timeout_s)
    if as_json:
        print_json(made)
        return
    amounts_btc = {each["address"]: _btc(each["sat"]) for each in made["outputs"]}
    _print_outputs(node, [made])
    typer.echo(
        f"\nAs a PSBT without inputs:\n  {made['psbt']}\nIn Bitcoin Core:\n"
        f"  bitcoin-cli walletcreatefundedpsbt '[]' '{json.dumps(amounts_btc)}'\n\n"
        "Sign a transaction with these outputs and only segwit inputs. DO NOT BROADCAST IT, or the funds may be lost.\n"
        f"Within {timeout}, run: lnnode psbt fund {made['open_id']} FILE"
    )


@app.command()
@with_node_options
def fund(
    node: CommandClient,
    open_id: OpenId,
    file: Annotated[
        Path,
        typer.Argument(help="The signed PSBT (binary or base64) or transaction (hex); - for standard input."),
    ],
) -> None:
    """Verify the signed PSBT, get the peers' signatures, and broadcast it."""
    print_opened(node.within(OPEN_ANSWER_S).fundpsbt(open_id=open_id, psbt=_read(file)))


@app.command()
@with_node_options
def cancel(node: CommandClient, open_id: OpenId) -> None:
    """Give up an open that waits for its PSBT."""
    node.cancelpsbt(open_id=open_id)
    typer.echo("cancelled; never broadcast a transaction that was signed for it")


@app.command("list")
@with_node_options
def list_opens(node: CommandClient, as_json: AsJson = False) -> None:
    """List the opens that wait for a signed PSBT."""
    if as_json:
        print_json(node.psbtopens())
    else:
        _print_outputs(node, node.psbtopens())


def _print_outputs(node: CommandClient, opens: list[PsbtOpen]) -> None:
    aliases = Aliases(node, (output["node_id"] for waiting in opens for output in waiting["outputs"]))
    print_table(
        ("open", "peer", "sat", "address"),
        (
            (waiting["open_id"], aliases.node(each["node_id"]), f"{each['sat']:,}", each["address"] or "-")
            for waiting in opens
            for each in waiting["outputs"]
        ),
        "no open waits for a PSBT",
    )


def _btc(sat: int) -> str:
    return f"{sat // SAT_PER_BTC}.{sat % SAT_PER_BTC:08d}"


def _read(file: Path) -> str:
    """Also from the JSON that `bitcoin-cli walletprocesspsbt` and `finalizepsbt` print."""
    if file == Path("-"):
        data = sys.stdin.buffer.read(MAX_PSBT_BYTES + 1)
    else:
        with file.open("rb") as opened:
            data = opened.read(MAX_PSBT_BYTES + 1)
    if len(data) > MAX_PSBT_BYTES:
        raise Invalid(f"{file}: is larger than {MAX_PSBT_BYTES} bytes; give the finalized transaction in hex")
    if data.startswith(MAGIC):
        return base64.b64encode(data).decode()
    text = decode_text(data, str(file)).strip()
    if not text.startswith("{"):
        return text
    fields = parse_json(text.encode(), str(file))
    if not (signed := fields.get("hex") or fields.get("psbt")):
        raise Invalid(f"{file}: is not JSON with a `psbt` or `hex`; give the signed PSBT alone")
    return str(signed)
