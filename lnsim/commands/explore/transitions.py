"""Records which transitions the channels, claims, links, sessions and leases of a run make, and lists those that no run has made."""

from collections.abc import Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

from node.backend.channels import channels
from node.backend.link.links import FrontendLink
from node.backend.link.session import Session
from node.backend.peers.switchboard import Switchboard
from node.backend.store.lease_deadline import LeaseTimer
from node.channel.effects import Effects
from node.channel.events import ChannelInput
from node.channel.model import Channel
from node.channel.onchain.claims import claims
from node.channel.parameters import ChannelAcceptanceLimits
from node.channel.step import step
from node.crypto.derivation import ChannelKeys
from node.wire.ids import NodeId

NONE = "none"
CLOSES = ("mutual", "local", "remote", "remote_next", "revoked", "own_old", "future")
CLAIMS = (
    "to_local",
    "to_remote",
    "htlc_timeout",
    "htlc_success",
    "htlc_delayed",
    "timeout",
    "success",
    "penalty",
    "htlc_penalty",
)
# By subject and state, the next states that seeds should reach. The node has more.
EXPECTED = {
    "channel": {
        "accept_channel": "funding_tx forgotten",
        "funding_tx": "funding_signed forgotten",
        "funding_created": "funding_confirmed forgotten",
        "funding_signed": "funding_confirmed forgotten",
        "funding_confirmed": "normal force_closed forgotten",
        "normal": "shutting_down negotiating force_closed data_loss",
        "shutting_down": "negotiating force_closed",
        "negotiating": "closing force_closed",
        "closing": "closed force_closed",
        "force_closed": "closed",
    },
    "splice": {
        NONE: "negotiating",
        "negotiating": "signing none pending",
        "signing": "half_signed pending replaced none",
        "half_signed": "pending replaced disowned double_spent",
        "pending": "negotiating confirmed double_spent",
        "replaced": "negotiating confirmed",
        "confirmed": "lock_sent lock_received pending replaced",
        "lock_sent": NONE,
        "lock_received": NONE,
    },
    "link": {NONE: "up", "superseded": "up", "up": NONE, "silent": NONE},
    "session": {"up": "held none", "held": "up none"},
    "lease": {NONE: "held", "held": "none", "expired": "held lost"},
    **{f"{kind} close": {NONE: "confirmed", "confirmed": NONE} for kind in CLOSES},
    **{f"{what} claim": {NONE: "open", "open": "spent none", "spent": "open"} for what in CLAIMS},
}


class Transition(NamedTuple):
    subject: str
    before: str
    after: str

    def __str__(self) -> str:
        return f"{self.subject}: {self.before} -> {self.after}"


def missing_from(reached: Collection[Transition]) -> list[Transition]:
    expected = (
        Transition(subject, before, after)
        for subject, states in EXPECTED.items()
        for before, following in states.items()
        for after in following.split()
    )
    return [each for each in expected if each not in reached]


@contextmanager
def recording(reached: set[Transition]) -> Iterator[None]:
    """Add the transitions of every node in this process. The dry runs of the checks do not count."""

    def recorded(
        before: Channel, event: ChannelInput, keys: ChannelKeys, policy: ChannelAcceptanceLimits
    ) -> tuple[Channel, Effects]:
        after, effects = step(before, event, keys, policy)
        reached.update(each for each in _transitions(before, after, keys) if each.before != each.after)
        return after, effects

    vars(channels)["step"] = recorded
    with ExitStack() as undo:
        undo.callback(vars(channels).update, step=step)
        for subject, owner, methods, state in (
            ("link", Switchboard, ("link_up", "link_down"), _link_state),
            ("session", Switchboard, ("lost", "adopt", "_give_up"), _session_state),
            ("lease", LeaseTimer, ("extend", "resign", "lose"), _lease_state),
        ):
            for name in methods:
                undo.callback(setattr, owner, name, method := getattr(owner, name))
                setattr(owner, name, _observed(method, subject, state, reached))
        yield


def _observed(
    method: Callable[..., Any], subject: str, state: Callable[..., str], reached: set[Transition]
) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        before, result = state(*arguments), method(*arguments, **options)
        if (after := state(*arguments)) != before:
            reached.add(Transition(subject, before, after))
        return result

    return call


def _link_state(board: Switchboard, link: FrontendLink) -> str:
    if (current := board.links.get(link.frontend_id)) is not link:
        return NONE if current is None else "superseded"
    return "silent" if link.silent else "up"


def _session_state(board: Switchboard, whose: Session | NodeId, *_: object) -> str:
    node_id = whose.node_id if isinstance(whose, Session) else whose
    return "held" if board.is_held(node_id) else "up" if board.session_of(node_id) else NONE


def _lease_state(lease: LeaseTimer, *_: object) -> str:
    fields = vars(lease)
    return (
        "lost"
        if fields["_lost"]
        else "held"
        if lease.left_s
        else "expired"
        if fields["_deadline_s"]
        else NONE
    )


def _transitions(before: Channel, after: Channel, keys: ChannelKeys) -> Iterator[Transition]:
    if before.phase is not after.phase:
        yield Transition("channel", before.phase.value, after.phase.value)
    if before.splicing is not after.splicing:
        yield Transition("splice", _splice_state(before), _splice_state(after))
    if before.spent is after.spent:
        return
    for kind in CLOSES:
        yield Transition(f"{kind} close", _close_state(before, kind), _close_state(after, kind))
    old, new = ({claim.outpoint: claim.what for claim in claims(each, keys)} for each in (before, after))
    for outpoint in new.keys() - old.keys():
        yield Transition(f"{new[outpoint]} claim", "spent" if outpoint in _spent(before) else NONE, "open")
    for outpoint in old.keys() - new.keys():
        yield Transition(f"{old[outpoint]} claim", "open", "spent" if outpoint in _spent(after) else NONE)


def _splice_state(channel: Channel) -> str:
    splicing = channel.splicing
    if splicing.attempt is not None:
        return "signing" if splicing.attempt.is_committed else "negotiating"
    if not splicing.candidates or (newest := splicing.candidates[-1].splice) is None:
        return NONE
    states = {
        "lock_sent": splicing.lock_sent,
        "lock_received": splicing.lock_received,
        "confirmed": any(each.info.height for each in splicing.candidates),
        "double_spent": newest.is_double_spent,
        "disowned": newest.is_disowned,
        "half_signed": not newest.tx,
        "replaced": len(splicing.candidates) > 1,
    }
    return next((state for state, holds in states.items() if holds), "pending")


def _close_state(channel: Channel, kind: str) -> str:
    return "confirmed" if channel.spent and channel.spent.height and channel.spent.kind == kind else NONE


def _spent(channel: Channel) -> set[tuple[bytes, int]]:
    if (close := channel.spent) is None:
        return set()
    second = {(each.txid, each.output_index) for each in close.second if each.spent_height}
    return second | {(close.txid, index) for index in close.outputs}
