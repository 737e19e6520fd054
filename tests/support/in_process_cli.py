"""Commands of `lnnode` against a backend in the test's own event loop."""

import csv
import io
import json
import re
from contextlib import redirect_stdout
from datetime import datetime
from decimal import Decimal

import msgspec

from node.access.command_client import CommandClient
from node.operations.history import history

EPOCH = datetime.fromisoformat("1970-01-01")
STYLE = re.compile(r"\x1b\[[\d;]*m")


class Terminal(io.StringIO):
    """As wide as the environment's COLUMNS says."""

    def isatty(self):
        return True


class UnansweredError(Exception):
    pass


async def lnnode(ask, command, *arguments, out=io.StringIO, **options) -> str:
    """What it prints. A command cannot await, so it is run again with each further answer; no call is repeated."""
    answers = []
    while True:
        known = iter(answers)

        def node(name, answer_s=None, known=known, **given):
            for answer in known:
                return json.loads(answer)
            raise UnansweredError(name, msgspec.to_builtins(given))

        try:
            with redirect_stdout(out()) as printed:
                command(CommandClient(node), *arguments, **options)
        except UnansweredError as call:
            name, given = call.args
            answers.append(json.dumps(await ask(name, **given)))
        else:
            return STYLE.sub("", printed.getvalue())


async def exported(ask, since=EPOCH, **options) -> list[dict]:
    """The rows of `history --csv`, with amounts as decimals."""
    rows = csv.DictReader(io.StringIO(await lnnode(ask, history, as_csv=True, since=since, **options)))
    return [
        {name: Decimal(cell) if name.endswith("sat") else cell for name, cell in row.items()} for row in rows
    ]


def total(rows, column="sat", what=None) -> Decimal:
    return sum(row[column] for row in rows if what in (None, row["what"]))


async def wallet_sat(ask) -> int:
    wallet = await ask("wallet")
    return wallet["confirmed_sat"] + wallet["unconfirmed_sat"]


async def channels_sat(ask) -> Decimal:
    """Without a close or a sweep in the mempool, which the wallet would count as well."""
    open_msat = sum(each["balance_msat"] for each in await ask("channels"))
    return Decimal(open_msat) / 1_000 + sum(each["limbo_sat"] for each in (await ask("closes"))["closes"])
