"""Opens that a peer of a `Rig` begins with ids of its choice, and never funds."""

import town
from msgspec.structs import replace

from node.bitcoin.transaction import Transaction, TxIn, TxOut
from node.channel import events as ev
from node.channel.opening import channel_id_of, funded, sign_first
from node.wire import bolt1, bolt2, codec


async def send(rig, peer, message):
    peer.outbox.append(codec.encode(message))
    await rig.seen()


async def elapse(rig, seconds):
    """Until the timers have seen the new time."""
    rig.bench.runtime.time_s += seconds
    await town.elapse(2.5)
    await rig.bench.settle()


async def name_outpoint(rig, peer, txid, output_index=0):
    """An open up to funding_created. Returns the channel id that it asks for."""
    peer.open(rig.bench.backend.node_id, push_msat=0)
    await rig.bench.settle()
    half, (_, script, sat) = peer.halves.pop(), peer.funding
    tx = Transaction(2, (TxIn(txid, 0, 0, witness=(b"x",)),), (TxOut(sat, script),), 0)
    channel, _ = funded(half.channel, ev.FundingTxBuilt(tx.serialize(), 0), half.keys)
    funding = replace(channel.funding, txid=txid, output_index=output_index)
    _, signature = sign_first(replace(channel, funding=funding), half.keys)
    await send(rig, peer, bolt2.FundingCreated(half.channel.channel_id, txid, output_index, signature))
    return channel_id_of(txid, output_index)


async def abandon(rig, peer, channel_id):
    await send(rig, peer, bolt1.Error(channel_id, b"abandoned"))
