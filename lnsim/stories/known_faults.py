"""Faults of other implementations that stories run into. docs/develop/interop.md has the smallest story of each."""

import re
from typing import NamedTuple

from lnsim.stories.checks import AT_REST, CONFIRMED, CRASH, GOSSIP, HANGUP, LOGGED_ERROR


class KnownFault(NamedTuple):
    implementation: str
    checks: tuple[str, ...]  # that it can fail
    log_pattern: str  # in that node's own log
    text: str


KNOWN_FAULTS = (
    KnownFault(
        "cln",
        (LOGGED_ERROR,),
        r"(?s)splice_locked clearing inflights.*Could not find resolution for output \d+: did \*we\* cheat",
        "its force close after a splice broadcasts a revoked commitment",
    ),
    KnownFault(
        "cln",
        (HANGUP,),
        r"(?s)STFU complete.*Adding HTLC 18446744073709551615 too slow",
        "it never sends an HTLC that it was given during a splice, and hangs up after 30 s",
    ),
    KnownFault(
        "cln",
        (CONFIRMED,),
        r"(?s)Resuming splice negotation.*Unexpected spend to \w+ by unexpected txid",
        "it never locks a splice that it has resumed after a restart",
    ),
    KnownFault(
        "cln",
        (LOGGED_ERROR, CRASH),
        r"(?s)(splice_update|stfu_channels)_get_result.*plugin-spenderp: Plugin marked as important",
        "it crashes when a reconnection interrupts its `splicein` or `spliceout`",
    ),
    KnownFault(
        "cln",
        (LOGGED_ERROR,),
        r"(?s)peer_out WIRE_TX_INIT_RBF.*peer_in WIRE_TX_ABORT.*sent I needed to abort a splice where I have",
        "it force-closes when its replacement of a splice is refused",
    ),
    KnownFault(
        "cln",
        (LOGGED_ERROR,),
        r"(?s)peer_in WIRE_TX_SIGNATURES((?!peer_in).)*sent I needed to abort a splice where I have",
        "it force-closes when its splice command fails just after the peer's splice",
    ),
    KnownFault(
        "cln",
        (LOGGED_ERROR,),
        r"channel_txs fails to amount_msat_add_sat_s64 \S+ \+ -\d+",
        "it offers an HTLC that its pending splice-out cannot pay",
    ),
    KnownFault(
        "cln",
        (LOGGED_ERROR, HANGUP),
        r"(?s)We are initiating tx_abort((?!peer_in WIRE_TX_ABORT|WIRE_INIT).)*peer_in WIRE_(UPDATE_|REVOKE_AND_ACK|STFU)",
        "it drops the messages that cross the `tx_abort` of a failed splice command",
    ),
    KnownFault(
        "cln",
        (CONFIRMED,),
        r"(?s)from CHANNELD_AWAITING_SPLICE to CHANNELD_SHUTTING_DOWN(?!.*peer_out WIRE_SPLICE_LOCKED)",
        "it sends `shutdown` during a pending splice, and then never locks that",
    ),
    KnownFault(
        "cln",
        (LOGGED_ERROR,),
        r"Two equal candidates \w+ and \w+, channels (\w+) and \1",
        "it finds a spliced channel twice among an invoice's route hints, and logs that as broken",
    ),
    KnownFault(
        "cln",
        (LOGGED_ERROR, HANGUP),
        r"(?s)peer_out WIRE_(UPDATE_|COMMITMENT_SIGNED)((?!peer_in WIRE_(UPDATE_|COMMITMENT_SIGNED)).)*"
        r"STFU but you still have updates pending",
        "it takes its own pending updates for the peer's, and hangs up at an `stfu` that crosses them",
    ),
    KnownFault(
        "eclair",
        (LOGGED_ERROR,),
        r"cannot do splice: insufficient funds",
        "it warns and hangs up when it cannot afford its own splice-out",
    ),
    KnownFault(
        "eclair",
        (LOGGED_ERROR,),
        r"(?s)OUT msg=ClosingSig.*IN msg=ClosingComplete.*OUT msg=Warning[^\n]*0x"
        + b"invalid rbf attempt".hex(),
        "it answers `closing_complete` after a reconnection with a warning",
    ),
    KnownFault(
        "lnd",
        (GOSSIP,),
        r"Update edge for short_chan_id\(\d+\) got: unable to add channel: edge not found",
        "it ignores a channel's updates once one has come while it replaced the edge of its alias",
    ),
    KnownFault(
        "ldk-node",
        (LOGGED_ERROR, AT_REST),
        r"A ChannelManager is stale compared to the current ChannelMonitor",
        "killed during an update, it force-closes the channel",
    ),
)


def known_fault(implementation: str, failed_check: str, log: str) -> str:
    """The known fault that this node's log shows, if it explains the failed check; else an empty string."""
    for fault in KNOWN_FAULTS:
        is_alike = fault.implementation == implementation and failed_check in fault.checks
        if is_alike and re.search(fault.log_pattern, log):
            return f"{implementation}: {fault.text}"
    return ""
