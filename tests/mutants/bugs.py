"""Bugs to plant: small ones, as somebody makes them. Each is one text that stands once in a file, and what to put there."""

from pathlib import Path
from typing import NamedTuple


class Edit(NamedTuple):
    file: str  # below node/
    right: str
    wrong: str


class Bug(NamedTuple):
    """`what` it does wrong, and the place."""

    what: str
    file: str  # below node/
    right: str
    wrong: str
    test: str = ""  # that has to fail where no seed shows it
    needs: str = ""  # workloads, as hunt.py takes them: seeds that have these are tried first
    also: tuple[Edit, ...] = ()  # where it takes more than one

    def planted(self, node: Path) -> dict[Path, str]:
        """The files that it changes in this copy of node/, with their new texts."""
        texts: dict[Path, str] = {}
        for file, right, wrong in (Edit(self.file, self.right, self.wrong), *self.also):
            text = texts.get(node / file) or (node / file).read_text()
            assert text.count(right) == 1, f"{file} has changed: {self.what}"
            texts[node / file] = text.replace(right, wrong)
        return texts

    @property
    def is_on_chain(self) -> bool:
        """Whether it shows only where channels end by force."""
        return self.file in {"channel/onchain/claims.py", "channel/onchain/spends.py"} or any(
            word in self.what for word in ("revoked", "without channels", "on the chain")
        )


BUGS = (
    # the journal: store, then send, then publish, then reply
    Bug(
        "a message leaves before what it says is durable",
        "backend/store/journal.py",
        "self._batch.outputs.append(output)",
        "output()",
    ),
    Bug(
        "a call is answered before its result is durable",
        "backend/store/journal.py",
        "self._batch.replies.append(output)",
        "output()",
    ),
    Bug(
        "rows are left out of a transaction that stores no channel",
        "backend/store/journal.py",
        "return not (self.storables or self.rows)",
        "return not self.storables",
    ),
    # channels: what is undone, repeated and told when a connection is lost
    Bug(
        "an HTLC that was undone keeps its number",
        "channel/updates.py",
        "next_received_id=ch.next_received_id - len(ignored),",
        "next_received_id=ch.next_received_id,",
    ),
    Bug(
        "nobody hears of an HTLC that was never committed",
        "channel/updates.py",
        "return ch, tuple(HtlcDropped(htlc.id) for htlc in dropped)",
        "return ch, ()",
    ),
    Bug(
        "revocation and signature are repeated in the wrong order",
        "channel/reestablish.py",
        "messages = signatures + revocations if ch.revoked_last else revocations + signatures",
        "messages = revocations + signatures",
        needs="payments,link:cut",
    ),
    Bug(
        "removals are not repeated with the signature that covers them",
        "channel/reestablish.py",
        "removed = [h for h in ch.received.values() if h.state is UpdateState.REMOVE_SIGNED]",
        "removed = []",
    ),
    Bug(
        "a new fee rate is not repeated with the signature that covers it",
        "channel/reestablish.py",
        "if ch.is_opener and UpdateState.ADD_SIGNED in ch.feerates:",
        "if ch.is_opener and UpdateState.ADD_SENT in ch.feerates:",
        needs="payments,fee_spike,reconnect_storm:payers",
    ),
    Bug(
        "what was decided while the peer was away is not told when it is back",
        "channel/reestablish.py",
        "after, decisions = send_decisions(replace(_mark_state_confirmed(ch), link=PeerConnectivity.ONLINE))",
        "after, decisions = replace(_mark_state_confirmed(ch), link=PeerConnectivity.ONLINE), []",
    ),
    Bug(
        "what was decided while a session was held is not told when it is adopted",
        "channel/reestablish.py",
        "after, decisions = send_decisions(replace(ch, link=PeerConnectivity.ONLINE, restart=restart))",
        "after, decisions = replace(ch, link=PeerConnectivity.ONLINE, restart=restart), []",
        needs="hodl,restart:backend",
    ),
    Bug(
        "a decision about an HTLC is not stored while its peer is away",
        "channel/normal.py",
        "        return ch, (StoreChannel(),)\n    after, message = send_removal(ch, decided)",
        "        return ch, ()\n    after, message = send_removal(ch, decided)",
    ),
    Bug(
        "a peer may fill one slot less than it was promised",
        "channel/limits.py",
        "if view.received_count > ch.local.max_accepted_htlcs:",
        "if view.received_count >= ch.local.max_accepted_htlcs:",
        needs="payments,rolling_restart,slow_disk",
    ),
    Bug(
        "the revocation of a commitment is not kept",
        "channel/signing.py",
        "shachain=ch.revocations.shachain.insert(FIRST_INDEX - old.number, secret),",
        "shachain=ch.revocations.shachain,",
    ),
    Bug(
        "the HTLCs of revoked commitments are not kept",
        "channel/signing.py",
        "if gone := revoked.leaving(ch):",
        "if (gone := revoked.leaving(ch)) and len(gone) > 1:",
    ),
    # commitment transactions: both ends of a simulated channel would make the same mistake
    Bug(
        "HTLC outputs are rounded up to whole satoshis",
        "bitcoin/commitment.py",
        "amount_sat = htlc.amount_msat // 1000  # bolt3.commitment.whole_satoshis",
        "amount_sat = -(-htlc.amount_msat // 1000)",
    ),
    Bug(
        "offered and received HTLCs are trimmed by each other's fee",
        "bitcoin/fees.py",
        "return feerate_per_kw * (form.timeout_weight if offered else form.success_weight) // 1000",
        "return feerate_per_kw * (form.success_weight if offered else form.timeout_weight) // 1000",
    ),
    Bug(
        "the fee of a commitment is rounded up",
        "bitcoin/fees.py",
        "return feerate_per_kw * commitment_weight(form, untrimmed_count) // 1000  # bolt3.fees.commitment",
        "return -(-feerate_per_kw * commitment_weight(form, untrimmed_count) // 1000)",
    ),
    # forwards
    Bug(
        "the tie of a forward is not stored",
        "backend/relay/circuits.py",
        "        self.write(downstream, circuit)\n",
        "",
    ),
    Bug(
        "the tie of a forward that is over stays in memory",
        "backend/relay/circuits.py",
        "            self._forwards.pop(downstream, None)\n",
        "",
    ),
    Bug(
        "the tie of a forward that is over stays in the database",
        "backend/relay/circuits.py",
        "            self._journal.write(FORWARDS.delete, downstream.channel_id, downstream.htlc_id)\n",
        "",
    ),
    Bug(
        "the tie of a forward that was undone is found under the next one's number",
        "backend/relay/forwards.py",
        "                self.circuits.end(circuit.upstream)\n",
        "",
    ),
    Bug(
        "a forward keeps a satoshi more than it was given for",
        "payment/relay.py",
        "                amount_msat=amount_msat,\n                cltv_expiry=cltv_expiry,\n                next_onion",
        "                amount_msat=max(1, amount_msat - 1),\n                cltv_expiry=cltv_expiry,\n                next_onion",
    ),
    Bug(
        "a forward gives away a block of its own time",
        "payment/relay.py",
        "                cltv_expiry=cltv_expiry,\n                next_onion",
        "                cltv_expiry=cltv_expiry + 1,\n                next_onion",
    ),
    # paying and being paid
    Bug(
        "parts of a payment are kept for ever where the others never come",
        "payment/receive.py",
        "deadline_s=payment.deadline_s or event.now_s + MPP_TIMEOUT_S,",
        "deadline_s=payment.deadline_s,",
        needs="multipart,reconnect_storm:payers",
    ),
    Bug(
        "a held payment is not stored",
        "payment/receive.py",
        "return replace(joined, phase=IncomingPhase.HELD, deadline_s=None), (StoreIncomingPayment(),)",
        "return replace(joined, phase=IncomingPhase.HELD, deadline_s=None), ()",
        needs="hodl",
    ),
    Bug(
        "paid invoices stay in memory",
        "backend/payments/receiving.py",
        "            self._open.pop(row.payment_hash, None)\n",
        "            pass\n",
    ),
    Bug(
        "the parts of ended payments stay in the database",
        "backend/payments/sending.py",
        "            self._journal.write(PARTS.delete, key.channel_id, key.htlc_id)\n",
        "            pass\n",
    ),
    Bug(
        "of which payment an HTLC is a part is not stored",
        "backend/payments/sending.py",
        "        self._journal.write(PARTS.put, *row)\n",
        "",
    ),
    # sessions, their credit, and how they outlive a backend
    Bug(
        "a byte of credit is lost with every message",
        "link/flow.py",
        "self.unacked_bytes -= pending.popleft()[1]",
        "self.unacked_bytes -= pending.popleft()[1] - 1",
    ),
    Bug(
        "what a peer sent while the backend was away is lost when its session is adopted",
        "frontend/uplink.py",
        "        for number, raw in connection.send_window.unacknowledged():\n",
        "        for number, raw in ():\n",
        needs="adoptions",
    ),
    Bug(
        "a message that a frontend says again is dealt with again",
        "backend/link/links.py",
        "        if session.receive_window.receive(sequence):\n            self._acks",
        "        session.receive_window.receive(sequence)\n        if sequence:\n            self._acks",
    ),
    Bug(
        "a session goes on although the peer was sent more than the channels know",
        "backend/peers/checkpoints.py",
        "if held.received != checkpoint.sent:",
        "if held.received < checkpoint.sent:",
        "tests/node/backend/peers/test_adoption.py::test_a_session_with_a_gap_does_not",
    ),
    Bug(
        "the row of a held session outlives a change of its channel",
        "backend/peers/checkpoints.py",
        "            elif node_id in self._stored and any(map(self._journal.is_stored, records)):\n",
        "            elif node_id not in self._stored and any(map(self._journal.is_stored, records)):\n",
    ),
    Bug(
        "no session is adopted",
        "backend/peers/switchboard.py",
        "if checkpoint is None or node_id not in self._held_until_s:",
        "if checkpoint is None or node_id in self._held_until_s:",
    ),
    Bug(
        "strangers that are gone are still known",
        "backend/peers/switchboard.py",
        "is_our_fault=is_our_fault)\n        self.left(session.node_id)\n",
        "is_our_fault=is_our_fault)\n",
        needs="connection_churn",
    ),
    # gossip
    Bug(
        "frontends take the changes of another term for those of their own",
        "frontend/gossip.py",
        "same = self._epoch == welcome.epoch and self.graph.channels",
        "same = self.graph.channels",
        needs="adoptions",
    ),
    Bug(
        "channel_updates are not stored",
        "backend/graph/graph_service.py",
        "            case ChannelAdded() | ChannelUpdated() | NodeAnnounced():\n                self._journal",
        "            case ChannelAdded() | NodeAnnounced():\n                self._journal",
    ),
    Bug(
        "a frontend that reads slowly misses a record",
        "backend/graph/graph_service.py",
        "            feed.position += len(batch)\n            behind -= len(batch)",
        "            feed.position += len(batch)\n            behind -= len(batch) + 1",
    ),
    Bug(
        "what the node said while no frontend listened is never told",
        "frontend/gossip.py",
        "                self._relay_changes(before)\n",
        "                pass\n",
        needs="adoptions",
    ),
    Bug(
        "nodes without channels stay in the graph",
        "gossip/graph.py",
        "        self._leave(channel.node_id_2)\n",
        "",
    ),
    # the chain
    Bug(
        "of a revoked commitment only the balance is taken",
        "channel/onchain/claims.py",
        "        wanted.append((script, points.revocation))  # bolt5.revoked.htlcs\n",
        "",
    ),
    Bug(
        "outputs of the peer's commitment are looked for in its next one",
        "channel/onchain/claims.py",
        "states = views.SIGNED if is_next else views.UNREVOKED  # bolt5.theirs.either",
        "states = views.SIGNED",
    ),
    Bug(
        "an HTLC that timed out on the chain is never failed upstream",
        "channel/onchain/spends.py",
        "        if height is not None and ch.height - height + 1 >= SETTLED_BLOCKS:  # bolt5.htlcs.fail_upstream",
        "        if height is not None and height - ch.height + 1 >= SETTLED_BLOCKS:",
    ),
    Bug(
        "after a reorganisation an output is still taken for spent",
        "channel/onchain/spends.py",
        "    return replace(ch, spent=spent), (StoreChannel(),)\n\n\ndef breach_awaiting_log",
        "    return ch, (StoreChannel(),)\n\n\ndef breach_awaiting_log",
        needs="contest",
    ),
    Bug(
        "a preimage that is shown on the chain is not looked at",
        "channel/onchain/spends.py",
        "    ch, effects = learn_preimages(ch, preimages(transaction.parse(event.tx)).values(), lost_ids)\n    if ch.spent is None:",
        "    effects: Effects = ()\n    if ch.spent is None:",
    ),
    # the books
    Bug(
        "a forward is written down as earned twice when its preimage comes twice",
        "backend/relay/forwards.py",
        "        elif circuit.preimage is None:\n            self._history.settled",
        "        else:\n            self._history.settled",
        "tests/node/backend/books/test_history.py::test_a_preimage_that_is_told_twice_is_earned_once",
    ),
    # two backends
    Bug(
        "a backend that lost its lease still writes to its frontends",
        "backend/link/links.py",
        "if not self._identity.may_speak():  # fenced",
        "if not (self.frontend_id or self._identity.may_speak()):  # fenced",
        "tests/node/backend/store/test_lease.py::test_a_backend_that_does_not_lead_lets_its_frontends_go_and_ends_when_that_lasts",
        needs="standby,pause:backend",
    ),
    Bug(
        "the margin of a lease is added instead of taken off",
        "backend/store/lease_deadline.py",
        "self.period_s * (1 - MARGIN_SHARE)",
        "self.period_s * (1 + MARGIN_SHARE)",
        "tests/node/backend/store/test_lease.py::test_by_its_own_clock_it_falls_silent_before_the_database_lets_another_lead",
        needs="standby,database_away",
    ),
    # written without a look at the simulator
    Bug(
        "a commitment is revoked without the next one being stored",
        "channel/signing.py",
        "return after, (StoreChannel(), SendMessage(revocation(after, keys)), *effects)",
        "return after, (SendMessage(revocation(after, keys)), *effects)",
        needs="payments",
    ),
    Bug(
        "an invoice is handed out before it is durable",
        "backend/payments/receiving.py",
        "        self._write(row)\n        await self._journal.stored()\n",
        "        self._write(row)\n",
        needs="payments,kill:backend,slow_disk",
    ),
    Bug(
        "a tie that is loaded is not found by its received HTLC",
        "backend/relay/circuits.py",
        "            self._enter(circuit.downstream, circuit)\n",
        "            self.replace(circuit.downstream, circuit)\n",
    ),
    Bug(
        "channel_ready is not repeated once the peer's has come",
        "channel/reestablish.py",
        "ch.ready.sent and is_first and not",
        "ch.ready.sent and message.next_commitment_number == 1 and not ch.ready.received and not",
        needs="channel_churn,reconnect_storm:payers",
    ),
    Bug(
        "the fee that a forward has to pay is rounded to the nearest",
        "payment/routing_policy.py",
        "return self.base_msat + amount_msat * self.ppm // 1_000_000",
        "return self.base_msat + round(amount_msat * self.ppm / 1_000_000)",
    ),
    Bug(
        "after a close by force satoshis are compared with a dust limit in millisatoshis",
        "channel/onchain/spends.py",
        "for htlc in offered if htlc.amount_msat >= trimmed_below_msat}",
        "for htlc in offered if htlc.amount_msat // 1000 >= trimmed_below_msat}",
    ),
    Bug(
        "a held payment goes back after its expiry instead of before",
        "payment/receive.py",
        "release_height = event.htlc.cltv_expiry - LAST_CLAIM_BLOCKS",
        "release_height = event.htlc.cltv_expiry + LAST_CLAIM_BLOCKS",
        needs="hodl,mine",
    ),
    Bug(
        "what the backend sends is acknowledged only after a peer has been slow",
        "frontend/uplink.py",
        "                connection.relay(raw)\n                self._take_over(connection)\n",
        "                connection.relay(raw)\n",
    ),
    Bug(
        "a stranger that leaves keeps its place on the way to the backend",
        "frontend/stranger_queue.py",
        "        self._under_way.pop(stranger, None)\n        self._turns.pop(stranger, None)\n",
        "        self._turns.pop(stranger, None)\n",
    ),
    Bug(
        "the updates of both directions of a channel are stored under one key",
        "backend/graph/graph_service.py",
        "key = gossip.update_channel(raw) + bytes((gossip.update_direction(raw),))",
        "key = gossip.update_channel(raw)",
    ),
    Bug(
        "an adopted session counts what it decided to send from zero",
        "backend/link/session.py",
        "        self.decided = decided\n",
        "",
        needs="adoptions",
    ),
    Bug(
        "a frontend that comes back within the same term is turned away",
        "backend/link/greeting.py",
        "if hello.highest_epoch > identity.epoch:",
        "if hello.highest_epoch >= identity.epoch:",
        needs="link:cut",
    ),
    Bug(
        "the graph is still fed to frontends that are gone",
        "backend/graph/graph_service.py",
        "        self._feeds.pop(link, None)\n",
        "",
        needs="kill:f1",
    ),
    Bug(
        "a handshake that is broken off still counts as under way",
        "frontend/admission.py",
        "        if shaking:\n            self.handshake_completed(address)\n",
        "",
    ),
    Bug(
        "a payment is reported as failed while parts of it are still out",
        "payment/send.py",
        "if payment.phase is not OutgoingPhase.RUNNING or payment.parts:",
        "if payment.phase is not OutgoingPhase.RUNNING:",
        needs="multipart,hodl",
    ),
    Bug(
        "the negotiation of a close does not begin anew after a reconnection",
        "channel/closing/model.py",
        "        started=False,\n",
        "",
    ),
    # and again, once it had learnt from those
    Bug(
        "a transaction is published before its channel is durable",
        "backend/channels/channels.py",
        "journal.publish(partial(handler.publish, tx, why))",
        "handler.publish(tx, why)",
    ),
    Bug(
        "a commitment is signed for the peer without being stored",
        "channel/signing.py",
        "return after, (StoreChannel(), SendMessage(message), *effects)",
        "return after, (SendMessage(message), *effects)",
    ),
    Bug(
        "a preimage is forgotten with the removal that was never signed",
        "channel/updates.py",
        "learned = htlc.resolution if isinstance(htlc.resolution, FulfillResolution) else None",
        "learned = None",
        needs="payments,reconnect_storm:payers",
    ),
    Bug(
        "shutdown is repeated only once the peer's has come",
        "channel/reestablish.py",
        "if ch.closing is not None and ch.closing.shutdown_sent:",
        "if ch.closing is not None and ch.closing.shutdown_received:",
    ),
    Bug(
        "a payer reckons proportional fees on whole satoshis",
        "pathfinding/search.py",
        "fee_msat = self.base_msat + amount_msat * self.ppm // 1_000_000",
        "fee_msat = self.base_msat + amount_msat // 1000 * self.ppm // 1000",
    ),
    Bug(
        "dust that leaves a channel is added to its exposure",
        "channel/views.py",
        "view.dust_msat + amount_msat if exposed else view.dust_msat,",
        "view.dust_msat + htlc.amount_msat if exposed else view.dust_msat,",
    ),
    Bug(
        "a fulfilled HTLC is closed for as late as an offered one",
        "channel/chain.py",
        "is_due = ch.height >= htlc.cltv_expiry - deadlines.CLOSE_FOR_FULFILLED_BLOCKS",
        "is_due = ch.height >= htlc.cltv_expiry + deadlines.CLOSE_FOR_OFFERED_BLOCKS",
    ),
    Bug(
        "credit is looked at before the acknowledgement that gives it back",
        "frontend/uplink.py",
        "        connection.send_window.acked(sequence)\n"
        "        if not connection.send_window.unacked_bytes:\n"
        "            self._handler.queue.on_acknowledged(connection)\n"
        "        if not connection.send_window.exhausted:\n"
        "            connection.release(PauseReason.CREDIT)\n",
        "        if not connection.send_window.exhausted:\n"
        "            connection.release(PauseReason.CREDIT)\n"
        "        connection.send_window.acked(sequence)\n"
        "        if not connection.send_window.unacked_bytes:\n"
        "            self._handler.queue.on_acknowledged(connection)\n",
        needs="link:delay",
    ),
    Bug(
        "channels of the graph that are loaded are not watched on the chain",
        "backend/graph/graph_service.py",
        "self._outputs.watch_public(gossip.channel_fields(channel.announcement))",
        "pass",
        needs="data_loss,force_close",
    ),
    Bug(
        "a held session is still waited for after its peer has come back with a new one",
        "backend/peers/switchboard.py",
        "        self._held_until_s.pop(session.node_id, None)\n",
        "",
        needs="kill:f1,reconnect_storm",
    ),
    Bug(
        "a backend that starts again goes on in the term that it found",
        "backend/store/sqlite_store.py",
        "self.epoch = self.found.epoch + 1",
        "self.epoch = self.found.epoch or 1",
        needs="adoptions",
    ),
    Bug(
        "sessions that are over are still known to those who take turns",
        "backend/link/scheduler.py",
        "        self._known.discard(session)\n",
        "",
    ),
)
