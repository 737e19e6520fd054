"""Mutants that a model wrote from the node's code alone, after the short runs of `explore` were final."""

from bugs import Bug

BUGS = (
    Bug(
        "the penalty on a revoked commitment leaves out resolved HTLCs that first appeared in that commitment",
        "channel/onchain/revoked.py",
        "if each.first <= number]",
        "if each.first < number]",
    ),
    Bug(
        "the output of our second-stage HTLC transaction is swept with the to_self_delay that we imposed on the peer",
        "channel/onchain/claims.py",
        "delay = ch.remote.to_self_delay if is_ours else ch.local.to_self_delay",
        "delay = ch.local.to_self_delay",
    ),
    Bug(
        "the watchtower client does not back up revoked commitments that spend a pending splice",
        "channel/onchain/tower_kits.py",
        "others = before.splicing.candidates + before.splicing.inactive",
        "others = before.splicing.inactive",
    ),
    Bug(
        "the watchtower stores the first sequence number of a batch of state updates as the last applied",
        "tower/store.py",
        "(states[-1][0], session.id)",
        "(states[0][0], session.id)",
    ),
    Bug(
        "after a restart the introduction node no longer fails a pending blinded forward with invalid_onion_blinding",
        "backend/relay/forwards.py",
        'blinded_onion_hash=b"" if decision.path_key is None else sha256(htlc.onion),',
        'blinded_onion_hash=b"" if htlc.path_key is None else sha256(htlc.onion),',
    ),
    Bug(
        "a forward's incoming amount, fee included, is checked against the outgoing channel's balance and htlc_maximum_msat",
        "payment/relay.py",
        "or offer.amount_msat > min(channel.spendable_msat,",
        "or htlc.amount_msat > min(channel.spendable_msat,",
    ),
    Bug(
        "the backlog for a gossip_timestamp_filter includes channels whose funding output is spent",
        "gossip/queries.py",
        "if channel is None or channel.short_channel_id in spent:",
        "if channel is None:",
    ),
    Bug(
        "a channel_update signed in the same second as the previous one repeats its timestamp",
        "backend/graph/announcer.py",
        "newest + 1, self._signed_s.get(channel_id, 0) + 1)",
        "newest, self._signed_s.get(channel_id, 0))",
    ),
    Bug(
        "a locked splice does not keep the short_channel_id that the channel had before it",
        "channel/splicing/locking.py",
        "replace(after.splicing, former_short_channel_ids=former, contribution=Contribution())",
        "replace(after.splicing, contribution=Contribution())",
    ),
    Bug(
        "a settled multi-part payment records only the routing fee of its last part",
        "payment/send.py",
        "settled_fee_msat=payment.settled_fee_msat + part.fee_msat,",
        "settled_fee_msat=part.fee_msat,",
    ),
)
