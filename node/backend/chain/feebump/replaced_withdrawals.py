"""Gives up the withdrawals of bitcoind's wallet whose inputs a fee bump has taken. The built-in wallet does so in `sync`.

Bitcoind would rebroadcast them once the bump is evicted or changes its inputs, and pay a payee who was paid again.
"""

from node.backend.chain.wallet.fee_coins import is_fee_bump
from node.backend.chain.wallet.interface import OnChainWallet
from node.backend.chain.wallet.unconfirmed import descendants, unconfirmed
from node.bitcoin.block import ChainTransaction
from node.errors import Refused
from node.runtime import logs

log = logs.get("wallet")


async def give_up_replaced(wallet: OnChainWallet, bump: ChainTransaction) -> None:
    """A withdrawal counts as replaced only with all its RBF versions: one that lacks the taken input can still confirm."""
    try:
        txs = [each for each in await unconfirmed(wallet) if not is_fee_bump(each.raw)]
    except Refused as error:
        log.warning("not_abandoned", error=str(error))
        return
    lost = descendants(txs, [each.outpoint for each in bump.inputs])
    kept = [each for each in txs if each not in lost]
    for tx in lost:
        txid_hex, inputs = tx.txid[::-1].hex(), {each.outpoint for each in tx.inputs}
        try:
            await wallet.abandon(tx.txid)
        except Refused as error:  # it may have been mined instead
            log.warning("not_abandoned", txid=txid_hex, error=str(error))
            continue
        version = next((v for v in kept if not inputs.isdisjoint(each.outpoint for each in v.inputs)), None)
        if version is None:
            log.warning("withdrawal_replaced", txid=txid_hex, fee_bump=bump.txid[::-1].hex())
        else:
            log.warning("withdrawal_reverted", txid=txid_hex, version=version.txid[::-1].hex())
