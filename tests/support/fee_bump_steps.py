"""Channels of a `Rig` that must be force closed, and the mempool and alarms that follow."""

import pytest

from node.bitcoin.transaction import parse
from node.channel.deadlines import CLOSE_FOR_FULFILLED_BLOCKS

EMBEDDED = pytest.mark.parametrize("ledger", ["embedded"], indirect=True)


async def two_channels(rig, *utxos_sat):
    if utxos_sat:
        rig.ledger.give(*utxos_sat)
    await rig.bench.open_from(rig.alice, funding_sat=10_000_000)
    await rig.bench.open_from(rig.bob, funding_sat=9_000_000, push_msat=8_000_000_000)


async def until_we_close(rig, expiry):
    """Our commitment is broadcast for the HTLCs that Alice owes."""
    await rig.mine(expiry - CLOSE_FOR_FULFILLED_BLOCKS - rig.height - 1)
    await rig.blocks(1)
    await rig.bench.until(lambda: rig.channel(rig.alice).spent)
    await rig.seen()


async def texts_of_alarms(rig):
    return " | ".join(alarm["text"] for alarm in await rig.ask("alarms"))


def mempool(rig):
    return [
        parse(bytes.fromhex(rig.ledger.rpc("getrawtransaction", name)))
        for name in rig.ledger.rpc("getrawmempool")
    ]
