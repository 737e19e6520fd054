"""Makes a simulated peer behave as other implementations do, or as a slow or broken one. Each habit names its source."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from node.backend.backend import Backend
from node.backend.channels.batch import FundingBatch, FundingRequests, FundingTxOptions
from node.backend.channels.channels import ChannelRecord
from node.backend.link.session import Session
from node.channel.effects import Effect, Effects, SendMessage
from node.channel.events import ChannelInput
from node.channel.model import Channel, ChannelLifecycle
from node.errors import Refused
from node.wire import bolt2, bolt7
from node.wire.bolt12 import INVOICE_REQUEST
from node.wire.codec import Message
from node.wire.ids import ChannelId, NodeId

MESSAGES: dict[str, type[Message]] = {
    "channel_reestablish": bolt2.ChannelReestablish,
    "channel_ready": bolt2.ChannelReady,
    "announcement_signatures": bolt7.AnnouncementSignatures,
    "revoke_and_ack": bolt2.RevokeAndAck,
    "commitment_signed": bolt2.CommitmentSigned,
    "shutdown": bolt2.Shutdown,
    "closing_complete": bolt2.ClosingComplete,
}
SIGNING_MARGIN_S = 60.0  # for the messages before and after

F = TypeVar("F", bound=Callable[..., Any])
Rule = Callable[[Session, Channel, Message], bool]  # whether the message goes out now


class PeerQuirks:
    """The quirks of one peer, until it restarts. The public methods are commands of the worker."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self._rules: list[Rule] = []
        self._withheld: dict[ChannelId, tuple[Session, list[Message]]] = {}
        self._stalled: dict[Session, set[ChannelId]] = {}
        self._session_of = backend.switchboard.session_of
        self._run = hook(backend.channels, "_run", self._run_unless_withheld)
        self._apply = hook(backend.channels, "apply", self._applied)

    async def be_silent_while_unconfirmed(self) -> None:
        """LND 0.21 makes no link for a pending channel (`loadActiveChannels` in peer/brontide.go).

        Its funding manager still sends channel_ready. The link, and with it channel_reestablish, follows the peer's.
        """
        self._rules.append(self._unless_pending)

    async def stall(self, *, message: str, connections: int) -> None:
        """Withhold this message and all later ones of its channel, on this many connections, but answer
        pings.

        So does LND when a link's goroutine hangs: `syncChanStates` in htlcswitch/link.go waits without a
        deadline.
        """
        known = frozenset(self._backend.channels.by_id)
        self._rules.append(partial(self._unless_stalled, MESSAGES[message], connections, known))
        hook(self._backend.waits, "_reconnect_late", lambda _: None)  # or it would reconnect by itself

    async def recover_from_stall(self) -> None:
        self._rules = [each for each in self._rules if each == self._unless_pending]
        vars(self._backend.waits).pop("_reconnect_late", None)
        stalled, self._stalled = self._stalled, {}
        for session in stalled:
            if self._session_of(session.node_id) is session:
                self._backend.switchboard.end_session(session.node_id, "restarted")

    async def use_first_path(self, *, addresses: dict[str, str]) -> None:
        """Core Lightning 26.06 sends an invoice request once, by the first path whose start it can reach.

        It also connects to that node (`try_establish` in plugins/fetchinvoice.c). `addresses`: by node id.
        """
        messenger, send, sent = self._backend.messenger, self._backend.messenger.send, set[bytes]()
        for node_id, address in addresses.items():
            self._backend.dialler.know(NodeId(bytes.fromhex(node_id)), address)

        async def send_once(to: Any, number: int, content: bytes, **options: Any) -> None:
            if content not in sent:
                await send(to, number, content, **options)
                if number == INVOICE_REQUEST:
                    sent.add(content)

        hook(messenger, "send", send_once)

    async def refuse_connections(self, *, node_id: str) -> None:
        """Refuse connections with this node, a former channel peer, and stay reachable for all others."""
        board, peer = self._backend.switchboard, NodeId(bytes.fromhex(node_id))
        ready = board.ready

        def unless_unwanted(session: Session, init: bytes) -> None:
            if session.node_id == peer:
                session.link.end_session(session, "unwanted")
            else:
                ready(session, init)

        hook(board, "ready", unless_unwanted)
        board.end_session(peer, "unwanted")

    async def open_slowly(self, *, node_id: str, funding_sat: int, signing_s: float) -> dict[str, str]:
        """Open a channel as from a hardware wallet, for which LND allows ten minutes (`DefaultReservationTimeout`).

        Returns its `channel_id`, or why it was `dropped` on a connection that lasted. Raises Refused.
        """
        backend, peer, accepted = self._backend, NodeId(bytes.fromhex(node_id)), list[FundingRequests]()
        if (session := self._session_of(peer)) is None:
            raise Refused("not connected")

        async def sign(wants: FundingRequests) -> None:
            await asyncio.sleep(signing_s)
            if all(record.channel.phase is ChannelLifecycle.FUNDING_TX for record, _ in wants):
                backend.chain.fund(wants, FundingTxOptions())

        def fund(wants: FundingRequests) -> None:
            accepted.append(wants)
            backend.runtime.spawn(sign(wants), "hardware wallet")

        try:
            record = await backend.openings.open(
                session,
                funding_sat=funding_sat,
                push_msat=0,
                feerate_per_kw=backend.chain.commitment_feerate_per_kw(anchors=True),
                announce=False,
                kind=None,
                batch=FundingBatch(backend.channels, 1, fund, timeout_s=signing_s + SIGNING_MARGIN_S),
            )
        except Refused as error:
            if accepted and self._session_of(peer) is session:
                return {"dropped": str(error)}
            raise
        return {"channel_id": record.channel.channel_id.hex()}

    def _unless_pending(self, session: Session, channel: Channel, message: Message) -> bool:
        if isinstance(message, bolt2.ChannelReestablish):
            self._withheld.pop(channel.channel_id, None)
            if not channel.ready.sent:
                self._withheld[channel.channel_id] = session, []
        if channel.channel_id not in self._withheld or isinstance(message, bolt2.ChannelReady):
            return True
        self._withheld[channel.channel_id][1].append(message)
        return False

    def _applied(self, record: ChannelRecord, event: ChannelInput) -> Effects:
        effects, channel = self._apply(record, event), record.channel
        if channel.channel_id in self._withheld and channel.ready.sent and channel.ready.received:
            session, messages = self._withheld.pop(channel.channel_id)
            for message in messages:
                session.post(self._backend.journal, message)
        return effects

    def _unless_stalled(
        self,
        kind: type[Message],
        connections: int,
        known: frozenset[ChannelId],
        session: Session,
        channel: Channel,
        message: Message,
    ) -> bool:
        if channel.channel_id in self._stalled.get(session, ()):
            return False
        if type(message) is not kind or (session not in self._stalled and len(self._stalled) >= connections):
            return True
        # a stall shows only for a message that the other side waits for
        if kind is bolt2.ChannelReady and channel.channel_id in known:
            return True
        if kind is bolt2.Shutdown and channel.closing is not None and channel.closing.is_ours:
            return True
        stalled = self._stalled.setdefault(session, set())
        if kind is not bolt7.AnnouncementSignatures:  # gossip comes from another subsystem than the link
            stalled.add(channel.channel_id)
        return False

    def _run_unless_withheld(self, record: ChannelRecord, effect: Effect) -> None:
        session = self._session_of(record.node_id)
        if (
            session is None
            or not isinstance(effect, SendMessage)
            or all(rule(session, record.channel, effect.message) for rule in self._rules)
        ):
            self._run(record, effect)


def hook(part: object, name: str, replacement: F) -> F:
    """Replace a method of this one object, and return it. The node itself has no switches for misbehaviour."""
    method: F = getattr(part, name)
    setattr(part, name, replacement)
    return method
