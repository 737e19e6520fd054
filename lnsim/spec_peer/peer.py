"""The peer with its one channel: reads the node's messages as slowly as it likes, reconnects, and sends what is due."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable

from lnsim.conformance.violation import PEER, require
from lnsim.spec_peer.choices import Choice
from lnsim.spec_peer.closing import CloseNegotiator
from lnsim.spec_peer.commitments import NODE, Commitments, Update
from lnsim.spec_peer.opening import Opening
from lnsim.spec_peer.splicing import SpliceNegotiator
from lnsim.spec_peer.updates import Updates
from node.wire import bolt2

TIMEOUT_S = 60.0  # the only time that BOLT 2 names (bolt2.stfu.timeout)
LATE_S, TOO_LATE_S = TIMEOUT_S - 10, TIMEOUT_S + 15
MAX_SIGNING_DELAY_S = 0.3
RECONNECT_S = (0.05, 1.0)
FIRST_ALIAS = 0x700000 << 40


class SpecPeer:
    def __init__(self, opening: Opening, commitments: Commitments, node_id: bytes) -> None:
        plan, link, wallet, choices = opening.plan, opening.link, opening.wallet, opening.choices
        self.commitments = commitments
        self.updates = Updates(commitments, link, wallet, choices, node_id)
        self.splicing = SpliceNegotiator(commitments, link, wallet, choices, node_id)
        self.closing = CloseNegotiator(commitments, link, wallet, choices, is_simple=plan.has_simple_close)
        self.queued: deque[Callable[[], None]] = deque()  # calls of `updates`, until the peer may send one
        self.may_wait = False  # once more
        self.overdue_at_s: float | None = None  # from when it has kept the node waiting for too long
        self.forgets_aborted = choices.takes(Choice.UPDATE_AFTER_ABORT)
        self.has_signed_without_aborted = False
        self._plan, self._link, self._wallet, self._choices = plan, link, wallet, choices
        self._first_txid = commitments.fundings[0].txid
        is_early = commitments.opener == PEER and choices.takes(Choice.READY_BEFORE_DEPTH)
        self._ready_depth = 0 if is_early else plan.peer.minimum_depth
        self._readies: set[int] = set()  # the senders of channel_ready
        self._alias = FIRST_ALIAS
        self._is_reestablished = True
        self._is_waiting = False
        self._batch_size = 1
        self._batch: list[bolt2.CommitmentSigned] = []
        self._sign_at_s: float | None = None

    @property
    def is_ready(self) -> bool:
        return len(self._readies) == 2

    @property
    def is_at_rest(self) -> bool:
        """Whether neither side owes the other a message."""
        return (
            self._link.is_connected
            and self._is_reestablished
            and not (self._link.inbox or self._is_waiting or self.splicing.is_paused)
            and self.commitments.is_synced
            and self.closing.is_at_rest
        )

    @property
    def has_shutdown_crossed_stfu(self) -> bool:
        unread = {type(message) for message in self._link.inbox}
        has_shutdown = bool(self.closing.shutdowns) or bolt2.Shutdown in unread
        return has_shutdown and (bool(self.splicing.stfus) or bolt2.Stfu in unread)

    async def serve(self, connect: Callable[[], Awaitable[None]]) -> None:
        """Runs until it is cancelled. Raises BoltViolation for what the node sends."""
        link = self._link
        while True:
            link.changed.clear()
            if not link.is_connected:
                await self._reconnect(connect)
            elif link.inbox:
                await self._dawdle()
                if link.inbox:
                    message = link.inbox.popleft()
                    assert isinstance(message, bolt2.ChannelMessage), "the channel is open"
                    self._receive(message)
                    self._proceed()
            else:
                self._proceed()
                await link.changed.wait()

    async def _dawdle(self) -> None:
        """Before it reads a message."""
        if self._link.chooses_to_disconnect():
            self._link.disconnect()
            return
        if self.may_wait and self._choices.takes(Choice.ANSWER_LATE):
            wait_s = LATE_S
        elif self.may_wait and self._choices.takes(Choice.ANSWER_AFTER_TIMEOUT):
            wait_s, self.overdue_at_s = TOO_LATE_S, asyncio.get_running_loop().time() + LATE_S
        else:
            return
        self.may_wait, self._is_waiting = False, True
        await asyncio.sleep(wait_s)
        self._is_waiting = False

    def _receive(self, message: bolt2.ChannelMessage) -> None:
        commitments, splicing = self.commitments, self.splicing
        is_first = isinstance(message, bolt2.ChannelReestablish)
        require(is_first != self._is_reestablished, f"{type(message).__name__} as it reconnects, out of turn")
        match message:
            case bolt2.ChannelReestablish():
                self._resume(message)
            case bolt2.ChannelReady():
                self._readies.add(NODE)
                commitments.node_points[1] = message.second_per_commitment_point
            case bolt2.StartBatch():
                self._batch_size = message.batch_size
            case _ if self._batch_size == 1 and splicing.is_negotiation(message):
                splicing.receive(message)
            case bolt2.CommitmentSigned():
                self._batch.append(message)
                if len(self._batch) == self._batch_size:
                    self._link.send(commitments.receive_signatures(self._batch))
                    self._batch, self._batch_size = [], 1
            case bolt2.RevokeAndAck():
                commitments.receive_revocation(message)
            case bolt2.Stfu():
                splicing.receive_stfu(message, is_closing=bool(self.closing.shutdowns))
            case bolt2.SpliceLocked():
                splicing.receive_lock(message.splice_txid)
            case _ if isinstance(message, Update):
                commitments.updates[NODE].append(message)
            case _:
                self.closing.receive(message)

    def _proceed(self) -> None:
        if not (self._link.is_connected and self._is_reestablished):
            return
        splicing, closing = self.splicing, self.closing
        if PEER not in self._readies and self._wallet.depth(self._first_txid) >= self._ready_depth:
            self._send_ready()
        splicing.promote()
        # Once it has aborted what the node has signed, its next commitment_signed lets the node fail the channel.
        holds_back = splicing.aborted is not None and not self.forgets_aborted
        if self.is_ready and not (splicing.is_paused or holds_back):
            self.updates.remove_htlcs()
            while self.queued and not closing.shutdowns and not closing.has_shut_down:
                self.queued.popleft()()
        self._sign_if_due()
        may_begin = self.is_ready and not (closing.shutdowns or closing.has_shut_down)
        splicing.proceed(self._plan.lock_depth, may_begin=may_begin)
        splicing.promote()
        closing.proceed(is_splicing=splicing.is_paused or bool(splicing.candidates) or holds_back)

    def _sign_if_due(self) -> None:
        commitments, loop = self.commitments, asyncio.get_running_loop()
        if not commitments.has_unsigned_updates or commitments.unacknowledged is not None:
            return
        if self._sign_at_s is None and self._choices.takes(Choice.SIGN_LATE):
            delay_s = self._choices.random.uniform(0, MAX_SIGNING_DELAY_S)
            self._sign_at_s = loop.time() + delay_s
            loop.call_later(delay_s + 0.001, self._link.changed.set)
        if self._sign_at_s is None or loop.time() >= self._sign_at_s:
            self._sign_at_s = None
            self.has_signed_without_aborted |= self.splicing.aborted is not None
            self._link.send(*commitments.sign())

    def _send_ready(self) -> None:
        self._readies.add(PEER)
        commitments = self.commitments
        self._link.send(bolt2.ChannelReady(commitments.channel_id, commitments.point(PEER, 1), self._alias))

    # a new connection

    async def _reconnect(self, connect: Callable[[], Awaitable[None]]) -> None:
        commitments, splicing = self.commitments, self.splicing
        self._is_reestablished, self._batch, self._batch_size = False, [], 1
        for part in (commitments, splicing, self.closing):
            part.roll_back()
        await asyncio.sleep(self._choices.random.uniform(*RECONNECT_S))
        await connect()
        if splicing.attempt is None:
            splicing.note_lock(self._plan.lock_depth)
        locked = bolt2.NextFunding(splicing.locks.get(PEER, commitments.fundings[0].txid), 0)
        self._link.send(
            bolt2.ChannelReestablish(
                commitments.channel_id,
                next_commitment_number=commitments.unrevoked[PEER].number + 1,
                next_revocation_number=commitments.unrevoked[NODE].number,
                your_last_per_commitment_secret=commitments.node_secret,
                my_current_per_commitment_point=self._link.node_id,  # bolt2.channel_reestablish.point
                next_funding=splicing.next_funding(),
                my_current_funding_locked=locked if PEER in self._readies else None,
            )
        )

    def _resume(self, message: bolt2.ChannelReestablish) -> None:
        commitments, splicing = self.commitments, self.splicing
        self._is_reestablished = True
        locked = message.my_current_funding_locked
        names_splice = bool(
            message.next_funding
            or splicing.attempt
            or PEER in splicing.locks
            or splicing.locked_count
            or (locked is not None and locked.funding_txid != self._first_txid)
        )
        is_unused = message.next_commitment_number == 1 and commitments.unrevoked[PEER].number == 0
        if PEER in self._readies:
            is_new = self._choices.takes(Choice.SEND_ANOTHER_ALIAS)
            self._alias += is_new
            if is_new or (is_unused and not names_splice):  # bolt2.channel_reestablish.our_ready
                self._send_ready()
        splicing.resume(message)
        splicing.promote()
        self._link.send(*commitments.retransmissions(message))
