"""Mutants that were written apart from the work on `explore`, and hunted once its draws were final: `plant.py --unseen`."""

from bugs import Bug

UNSEEN = (
    Bug(
        "the wallet keeps the transactions of the first block that a reorg removes",
        "wallet/tracker.py",
        "(height + 1, 0), key=_age) :]",
        "(height + 2, 0), key=_age) :]",
    ),
    Bug(
        "the wallet counts a replaced deposit as possible after its rival has confirmed",
        "wallet/tracker.py",
        "if is_beaten or any(each.txid in found.conflicted for each in known.tx.inputs):",
        "if is_beaten and any(each.txid in found.conflicted for each in known.tx.inputs):",
    ),
    Bug(
        "the wallet does not store that a known transaction has confirmed",
        "wallet/tracker.py",
        "        if self.known.get(known.tx.txid) != known:\n            self._insert(known)\n            self.changed[known.tx.txid] = None\n",
        "        if (before := self.known.get(known.tx.txid)) != known:\n            self._insert(known)\n            if before is None:\n                self.changed[known.tx.txid] = None\n",
    ),
    Bug(
        "a blinded hop rounds the amount to forward down",
        "payment/blinded_path.py",
        "    return _ceiling(\n        (amount_msat - relay.fee_base_msat) * MILLION, MILLION + relay.fee_proportional_millionths\n    )",
        "    return (amount_msat - relay.fee_base_msat) * MILLION // (MILLION + relay.fee_proportional_millionths)",
    ),
    Bug(
        "a blinded path's CLTV delta leaves out its last relay",
        "payment/blinded_path.py",
        "sum(relay.cltv_expiry_delta for relay in relays)",
        "sum(relay.cltv_expiry_delta for relay in relays[:-1])",
    ),
    Bug(
        "a JIT channel's opening fee is rounded down",
        "payment/lsps/lsps2.py",
        "(amount_msat * ppm + 999_999) // 1_000_000",
        "amount_msat * ppm // 1_000_000",
    ),
    Bug(
        "a JIT channel stays disabled after its fee is paid",
        "backend/lsp/jit.py",
        "        own_terms.set(channel_id, replace(own_terms.setting(channel_id), disabled=None))\n",
        "",
    ),
    Bug(
        "the force close for a timed-out offered HTLC waits as long as a fulfilled one's margin",
        "channel/chain.py",
        "htlc.cltv_expiry + deadlines.CLOSE_FOR_OFFERED_BLOCKS",
        "htlc.cltv_expiry + deadlines.CLOSE_FOR_FULFILLED_BLOCKS",
    ),
    Bug(
        "the force close for a fulfilled HTLC comes after its expiry instead of before",
        "channel/chain.py",
        "htlc.cltv_expiry - deadlines.CLOSE_FOR_FULFILLED_BLOCKS",
        "htlc.cltv_expiry + deadlines.CLOSE_FOR_FULFILLED_BLOCKS",
    ),
    Bug(
        "a refund does not remember the payment that it began",
        "backend/offers/refunding.py",
        "replace(own, payment_hash=payment.payment_hash, tries=own.tries + 1)",
        "replace(own, tries=own.tries + 1)",
    ),
)
