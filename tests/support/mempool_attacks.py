"""What a peer or a payee can do in the mempool of a `Rig`: pin, and compete for an output."""

from contextlib import suppress

from contract_kit import ANYONES, OP_TRUE, Tx, confirmed, send, spend
from force_closes import seen
from ledgers import ChainError

from node.bitcoin.addresses import address_of
from node.bitcoin.transaction import REPLACEABLE_SEQUENCE, Transaction, TxIn, TxOut
from node.channel.onchain.claim_witness import signed
from node.channel.onchain.claims import anchor

LINK_FEE_SAT = 120  # of each transaction in a chain: a little over 1 sat/vB
PAYOUT_OUTPUTS = 2_320  # nearly 100 kvB


def anyones_coin(rig, sat=1_000_000):
    """Mines a block."""
    return confirmed(rig.ledger, sat)[0]


async def broadcast_commitment(rig, peer, commitment):
    rig.ledger.rpc("sendrawtransaction", commitment.hex())
    await rig.bench.until(lambda: rig.channel(peer).spent)
    await rig.seen()


def spend_own_anchor(rig, peer, commitment, coin):
    """Returns the child's only output."""
    own = anchor(peer.channel, commitment)
    inputs = TxIn(*own.outpoint, REPLACEABLE_SEQUENCE), _input(coin)
    bare = Transaction(2, inputs, (TxOut(coin.sat, ANYONES),), 0).serialize()
    return send(rig.ledger, Tx(signed(peer.channel, peer.half.keys, own, bare, 0).hex()))[0]


def pin_by_count(rig, coin):
    """Cheap descendants, until the mempool takes no more."""
    for _ in range(100):
        try:
            coin = send(rig.ledger, spend(coin, fee=LINK_FEE_SAT))[0]
        except ChainError:
            return
    raise AssertionError("the mempool has no limit")


def pin_by_size(rig, coin):
    """A batched payout at 1 sat/vB, and then what still fits."""
    payout = spend(coin, first=[TxOut(330, ANYONES)] * PAYOUT_OUTPUTS, fee=100_000)
    pin_by_count(rig, send(rig.ledger, payout)[PAYOUT_OUTPUTS])


def fill_cluster(rig, coin):
    """As `pin_by_size`, up to the last virtual byte."""
    dust = TxOut(330, ANYONES)
    used_vbytes = sum(entry["vsize"] for entry in rig.ledger.rpc("getrawmempool", True).values())
    count = min(PAYOUT_OUTPUTS, (100_600 - used_vbytes) // 43)
    coin = send(rig.ledger, spend(coin, first=[dust] * count, fee=101_000))[count]
    for vbytes in range(700, 0, -1):
        count, rest = divmod(vbytes, 43)
        with suppress(ChainError):
            outputs = [*[dust] * count, TxOut(0, b"\x6a" + b"\x51" * rest)]
            return send(rig.ledger, spend(coin, first=outputs, fee=1_000))
    raise AssertionError("the cluster was full already")


async def withdraw_to_anyone(rig, amount_sat):
    """At 1 sat/vB. Returns the payee's output."""
    address = address_of(ANYONES, "regtest")
    sent = await rig.ask("withdraw", address=address, amount_sat=amount_sat, feerate_per_kw=253)
    return Tx(rig.ledger.rpc("getrawtransaction", sent["txid"])).paying(ANYONES)[0]


def peers_spend(peer, commitment, height, what, fee_sat, coin=None):
    """The peer's claim on a commitment that confirmed at this height. `coin` pays for an HTLC transaction."""
    claim = seen(peer.half, commitment, height)[what]
    inputs, outputs = (TxIn(*claim.outpoint, claim.sequence),), (TxOut(claim.sat - fee_sat, ANYONES),)
    if coin is not None:
        inputs, outputs = (*inputs, _input(coin)), (claim.pays, TxOut(coin.sat - fee_sat, ANYONES))
    bare = Transaction(claim.version, inputs, outputs, claim.locktime).serialize()
    return Tx(signed(peer.channel, peer.half.keys, claim, bare, 0).hex())


def _input(coin):
    return TxIn(*coin.outpoint, REPLACEABLE_SEQUENCE, witness=(OP_TRUE,))
