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
        "        own_policies.set(channel_id, replace(own_policies.setting(channel_id), disabled=None))\n",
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

# Of splicing, dual funding and zero-fee commitments: `plant.py --fundings`
UNSEEN_FUNDINGS = (
    Bug(
        "the fulfills and failures that waited during quiescence are not sent when it ends",
        "channel/splicing/quiescence.py",
        "after, messages = normal.send_decisions(replace(ch, quiescence=None, echoed_aborts=0))",
        "after, messages = normal.send_decisions(ch)\n    after = replace(after, quiescence=None)",
        needs="splice:both",
    ),
    Bug(
        "channel_reestablish names the old funding as locked, so a lost splice_locked is never made up for",
        "channel/splicing/reconnection.py",
        "txid = ch.splicing.lock_sent or ch.funded.funding.txid",
        "txid = ch.funded.funding.txid",
        needs="splice:both",
    ),
    Bug(
        "a force close uses the commitment on the old funding although the unlocked splice has confirmed",
        "channel/fundings.py",
        "best = confirmed[-1] if confirmed else usable[0]",
        "best = confirmed[0] if confirmed else usable[0]",
        needs="dual_open",
    ),
    Bug(
        "a commitment that spends an unlocked splice is compared with those of the current funding",
        "channel/splicing/on_chain.py",
        "chain.classify(fundings.on_funding(ch, funding), event.tx, keys)",
        "chain.classify(ch, event.tx, keys)",
        needs="dual_open",
    ),
    Bug(
        "a splice whose block a reorg removed keeps its confirmations, and the current funding loses them",
        "backend/chain/watch/channel_watches.py",
        "ev.FundingUnconfirmed((txid, index))",
        "ev.FundingUnconfirmed()",
        needs="splice",
    ),
    Bug(
        "an RBF is aborted unless our own share of its fee reaches the whole fee of the last attempt",
        "channel/interactive/construction.py",
        "if previous and tx.fee_sat < previous[-1].fee_sat:",
        "if previous and tx.local_fee_sat < previous[-1].fee_sat:",
        needs="splice:both",
    ),
    Bug(
        "tx_signatures of a dual-funded open is not retransmitted by the side that signed second",
        "channel/dual/reconnection.py",
        "effects += (SendMessage(signatures.send(signing)[1]),)",
        "effects += () if signing.is_complete else (SendMessage(signatures.send(signing)[1]),)",
        needs="dual_open",
    ),
    Bug(
        "a dual-funded channel stays on its RBF when the replaced funding transaction confirms",
        "channel/dual/on_chain.py",
        "if each.info.height and not each.index), None)",
        "if each.info.height and each.index), None)",
        needs="dual_open:replaced",
    ),
    Bug(
        "the HTLC transactions of our zero-fee commitment are built as version 2, which the peer has not signed",
        "channel/onchain/claims.py",
        "            version=spending.version,\n",
        "",
        needs="zero_fee_commitments,stuck_htlcs",
    ),
    Bug(
        "a zero-fee commitment with over 240 sat trimmed pays a fee beside a dust anchor, and is not relayed",
        "bitcoin/commitment.py",
        "shared_sat = min(fee_sat, MAX_SHARED_ANCHOR_SAT)",
        "shared_sat = min(fee_sat, MAX_SHARED_ANCHOR_SAT - 1)",
        needs="zero_fee_commitments,splice",
    ),
)
