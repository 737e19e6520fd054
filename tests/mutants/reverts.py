"""The fixes of release 0.3.0 for wallet, fee and recovery faults, each undone: `plant.py --reverts` hunts these alone.

Where the old code is gone, a revert is the smallest edit that brings the fault's effect back.
"""

from bugs import Bug, Edit

REVERTS = (
    # the wallet
    Bug(
        "the UTXO of a CPFP child whose commitment lost stays spent",
        "backend/chain/fee_wallet.py",
        "await self._client.abandon(name)",
        "pass",
        needs="stuck_htlcs:race",
    ),
    Bug(
        "one UTXO pays for one HTLC per block",
        "backend/chain/htlc_bidder.py",
        "len(batch) < MAX_TOGETHER",
        "len(batch) < 1",
        also=(
            Edit(
                "backend/chain/fee_wallet.py", "if not kept:  # a replacement", "if False:  # a replacement"
            ),
            Edit("channel/fee_inputs.py", "MAX_CHANGE_OUTPUTS = 8", "MAX_CHANGE_OUTPUTS = 1"),
        ),
        needs="stuck_htlcs:incoming,stuck_htlcs:deadline",
    ),
    Bug(
        "a wallet that cannot afford the target feerate bids nothing",
        "channel/fee_inputs.py",
        "    return best\n\n\ndef _suffices",
        "    return best if _suffices(need, best) else None\n\n\ndef _suffices",
        needs="stuck_htlcs:deadline,fee_spike",
    ),
    Bug(
        "a missing wallet stops claims that need no wallet input",
        "backend/chain/wallet_health.py",
        "script = self._scripts.get(outpoint, self.script)",
        'script = self._scripts.get(outpoint, b"")',
        needs="wallet_fault:missing",
    ),
    Bug(
        "a locked wallet raises no alarm",
        "backend/api/alarms.py",
        "    if wallet.trouble is not None:",
        "    if False:",
        needs="wallet_fault:locked",
    ),
    Bug(
        "UTXOs stay locked after a refused funding or withdrawal",
        "backend/chain/fundings.py",
        "refused = await self._client.unlock_coins(free)",
        "refused = []",
        needs="withdraw",
    ),
    # fees
    Bug(
        "the sweeper takes its own bid for a rival's",
        "backend/chain/bids.py",
        "is_ours = self.is_ours(outpoint, due.spender)",
        "is_ours = False",
        also=(Edit("backend/chain/bids.py", "needed = max(least, ", "needed = max(least * 2, "),),
        needs="stuck_htlcs:incoming",
    ),
    Bug(
        "the timeout of our own payment is bid as urgent",
        "backend/chain/sweeper.py",
        "return self._tied_to(HtlcKey(channel.channel_id, True, htlc_id)) is not None",
        "return True",
        also=(
            Edit(
                "channel/claim_fees.py",
                "return min(wanted, max(FIRST_BID_FACTOR * next_block_per_kw, grown))",
                "return wanted",
            ),
        ),
        needs="stuck_htlcs:outgoing",
    ),
    Bug(
        "a commitment that stays unconfirmed raises no alarm",
        "backend/api/alarms.py",
        "LATE_COMMITMENT_BLOCKS = 18",
        "LATE_COMMITMENT_BLOCKS = -10_000",
        needs="stuck_htlcs:hub,fee_spike",
    ),
    Bug(
        "the fee of a withdrawal comes out of the anchor reserve",
        "backend/chain/fundings.py",
        "if amount_sat + fee_sat > free_sat:",
        "if amount_sat > free_sat:",
        needs="withdraw",
    ),
    Bug(
        "close takes any feerate",
        "backend/api/calls/channel_calls.py",
        "rate = given.feerate(feerate_per_kw)",
        "rate = feerate_per_kw",
        needs="channel_churn",
    ),
    Bug(
        "a cooperative close pays to the wallet of the day the channel was opened",
        "channel/closing.py",
        "policy.shutdown_script or ",
        "",
        needs="channel_churn",
    ),
)
