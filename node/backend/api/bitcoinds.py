"""The status and alarms of several bitcoinds. With a single one, both are empty."""

from collections.abc import Iterator

from node.backend.chain.bitcoind.bitcoinds import Bitcoinds, BitcoindStatus
from node.backend.chain.chain_start import NO_ZMQ_WARNING
from node.backend.node import Node
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.schema.cluster import BitcoindInfo

REMEDIES = {
    "away": "check that it is running and reachable; it is used again by itself",
    "behind": "check its log, its peers and its free disk space",
    "forked": "unless the next block ends it, compare `bitcoin-cli getchaintips` on each: one may be eclipsed, or "
    "reject a block",
    "faulty": "correct its URL, or remove it from the configuration and find out why it answers so",
}


def statuses(node: Node) -> list[BitcoindStatus]:
    return node.client.statuses if isinstance(node.client, Bitcoinds) else []


def bitcoinds(node: Node) -> list[BitcoindInfo]:
    return [
        {
            "url": each.url,
            "zmq": each.zmq,
            "standing": each.standing,
            "why": each.why or None,
            "block_height": each.height,
            "in_use": each.is_in_use,
        }
        for each in statuses(node)
    ]


class BitcoindOutOfUse(Alarm, subject=Subject.CHAIN):
    """One of [several bitcoinds](bitcoind.md) is away, behind, on another branch, or gave a false answer. The last
    two are urgent: it may be eclipsed.

    Check that bitcoind. Compare `bitcoin-cli getchaintips` on each if a fork outlasts the next block.
    """


class FallbackWithoutZmq(Alarm, subject=Subject.CHAIN):
    """The fallback bitcoind in use publishes no transactions, so a preimage in the mempool may be missed.

    Set that fallback's `zmq`, or bring the first bitcoind back.
    """


class FeeEstimatesDoubted(Alarm, subject=Subject.CHAIN):
    """A fallback's fee estimates are far from what recent blocks paid, and are bounded.

    Bring the first bitcoind back. `lnnode bump` sets the feerate of a close.
    """


def bitcoind_alarms(node: Node) -> Iterator[Alarm]:
    """One that is missing costs only redundancy; two that disagree may mean an attack."""
    for each in statuses(node):
        if each.is_alarming:
            text = f"bitcoind {each.url} is {each.standing}: {each.why}"
            yield BitcoindOutOfUse(
                text, REMEDIES[each.standing], urgent=each.standing in ("forked", "faulty")
            )
        is_fallback_in_use = each.is_in_use and not node.client.is_trusted
        if is_fallback_in_use and not each.zmq and node.config.network != "regtest":
            yield FallbackWithoutZmq(
                f"{each.url}: {NO_ZMQ_WARNING}",
                "set `zmq` of this fallback, or bring the first bitcoind back",
            )
        if each.has_doubted_fees:
            yield FeeEstimatesDoubted(
                f"the fee estimates of bitcoind {each.url} are far from what recent blocks paid, and are bounded",
                "bring the first bitcoind back; `lnnode bump` sets the feerate of a close",
                urgent=False,
            )
