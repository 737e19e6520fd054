"""What each check needs in order to look. One that found nothing without it is not checked, and does not hold."""

from collections.abc import Collection, Iterable
from enum import Enum

from lnsim.report.result import CONSERVED, Check
from lnsim.run.checks.balances import BalanceSnapshot
from lnsim.run.checks.ledger import ExpectedBalances
from lnsim.run.checks.liveness import LIVENESS
from lnsim.run.host import StageWithHost
from lnsim.scenario.stage import Stage

Found = tuple[str, list[str]]  # a check, and its violations

ENDS_AGREE = "both ends of every channel agree"
NONE_PENDING = "no HTLC left over, no payment without an end"
CLAIMED = "no forward paid without its claim"
STILL_OPEN = "no channel closed that nobody asked to close"
GRAPHS_AGREE = "graphs agree"
AGREEMENT = "processes agree about sessions and gossip"
INVOICES_KEPT = "no invoice forgotten"
ALL_PAY = "everybody can pay everybody afterwards"
NO_LEAK = "payments leave nothing behind"
TOTALS = "every node's totals are those of its payments"
TRUE_OUTCOMES = "every outcome reported as final is true"
DECODABLE = "payers can decode every failure"


class Need(Enum):
    """Each value is the reason that a run without it gives."""

    API = "lnsim cannot ask a node that it did not start"
    CHANNELS = "the run has no channel"
    INSIDE = "only world mode can look into the processes"
    DATABASE = "the hub has lost its database"
    AT_REST = "the balances did not come to rest"
    NO_GUESTS = "outside nodes took part"
    NO_FORCE_CLOSE = "channels were force-closed"


# The checks of every run. Those that a workload brings need only that workload.
NEEDS = {
    CONSERVED: (Need.CHANNELS, Need.DATABASE, Need.NO_GUESTS),
    ENDS_AGREE: (Need.API, Need.CHANNELS),
    NONE_PENDING: (Need.CHANNELS,),
    CLAIMED: (Need.API, Need.CHANNELS, Need.DATABASE),
    STILL_OPEN: (Need.CHANNELS, Need.DATABASE),
    GRAPHS_AGREE: (Need.API, Need.DATABASE),
    AGREEMENT: (Need.API, Need.INSIDE),
    INVOICES_KEPT: (Need.API, Need.CHANNELS, Need.DATABASE),
    ALL_PAY: (Need.API, Need.CHANNELS, Need.AT_REST),
    NO_LEAK: (Need.API, Need.INSIDE, Need.CHANNELS, Need.AT_REST),
    TOTALS: (Need.CHANNELS, Need.DATABASE, Need.NO_GUESTS, Need.NO_FORCE_CLOSE),
    LIVENESS: (Need.API,),
    TRUE_OUTCOMES: (Need.API, Need.INSIDE, Need.CHANNELS),
    DECODABLE: (Need.API, Need.INSIDE, Need.CHANNELS),
}
ENDED_EARLY = "the run ended early"
LEFT_OUT = "this kind of run leaves it out"
PEERS_ONLY = "at the simulated peers only"


def unmet_needs(stage: Stage, ledger: ExpectedBalances, *snapshots: BalanceSnapshot) -> set[Need]:
    has_channels = any(channels for each in snapshots for channels in each.channels.values())
    is_met = {
        Need.API: stage.hub is not None,
        Need.CHANNELS: has_channels or bool(ledger.closed),
        Need.INSIDE: isinstance(stage, StageWithHost),
        Need.DATABASE: ledger.recoverable_msat is None,
        Need.AT_REST: not snapshots[-1].complaints,
        Need.NO_GUESTS: not ledger.has_guests,
        Need.NO_FORCE_CLOSE: not ledger.forced,
    }
    return {need for need in Need if not is_met[need]}


def judged(found: Iterable[Found], unmet: Collection[Need]) -> list[Check]:
    """The checks that held or broke. A violation counts even where its check saw only a part."""
    return [
        Check(text, not violations, PEERS_ONLY if Need.API in unmet and text in NEEDS else None)
        for text, violations in found
        if violations or not _lacks(text, unmet)
    ]


def not_checked(checks: Iterable[Check], unmet: Collection[Need], otherwise: str) -> dict[str, str]:
    """The reason for each check of every run that is not among `checks`."""
    done = {check.text for check in checks}
    return {text: _lacks(text, unmet) or otherwise for text in NEEDS if text not in done}


def _lacks(text: str, unmet: Collection[Need]) -> str:
    return next((need.value for need in NEEDS.get(text, ()) if need in unmet), "")
