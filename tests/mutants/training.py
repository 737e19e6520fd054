"""Mutants that were written together with the short runs of `explore`, to see that their checks work: in-sample."""

from bugs import Bug

BUGS = (
    Bug(
        "a claim is swept a block late",
        "backend/chain/feebump/sweeper.py",
        "if claim.from_height <= height + 1:",
        "if claim.from_height <= height:",
    ),
    Bug(
        "an incomplete round of sweeps is not retried",
        "backend/chain/feebump/sweeper.py",
        "if self._is_incomplete and is_time:",
        "if self._has_failed and is_time:",
    ),
    Bug(
        "a sweep that missed a block keeps its limit",
        "backend/chain/feebump/sweep_txs.py",
        "return last, height > last_height",
        "return last, height < last_height",
    ),
    Bug(
        "the queue is trimmed to the tower that is furthest",
        "backend/towers/towers.py",
        "position = min(positions,",
        "position = max(positions,",
    ),
    Bug(
        "a batch counts as acknowledged with its first state",
        "backend/towers/uploader.py",
        "wanted[done - 1].number",
        "wanted[-1].number",
    ),
    Bug(
        "the tower misses a reorg that ends at its own height",
        "tower/lookout.py",
        "elif self._blocks.get(tip.height) != tip.hash:",
        "elif tip.height > self.height:",
    ),
    Bug(
        "the tower forgets a penalty once it confirms",
        "tower/penalties.py",
        "if height - spent_height >= BURIED_BLOCKS:",
        "if height >= BURIED_BLOCKS:",
    ),
    Bug(
        "a forward may exceed htlc_maximum_msat",
        "payment/relay.py",
        "min(channel.spendable_msat, channel.htlc_maximum_msat)",
        "channel.spendable_msat",
    ),
    Bug(
        "onions are forgotten before they expire",
        "backend/relay/replay_log.py",
        "if expiry_height < first_kept]",
        "if expiry_height > first_kept]",
    ),
    Bug(
        "gossip is relayed to its sender",
        "gossip/rebroadcast.py",
        "if peer in record.origins:",
        "if peer in record.origins and record.own:",
    ),
    Bug(
        "a channel is stale only once both updates are",
        "gossip/graph.py",
        "< oldest or bytes(4)",
        "< oldest and bytes(4)",
    ),
    Bug(
        "each part starts the MPP timeout again",
        "payment/receive.py",
        "payment.deadline_s or event.now_s",
        "event.now_s",
    ),
)
