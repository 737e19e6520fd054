"""Edge cases of the tower client: whatever happens, a tower must end up with a penalty for each revoked commitment."""

import asyncio
from collections.abc import Sequence

from lnsim.run.workloads.edge_cases.deadlines import ACT_S, DUST_MSAT, LARGE_MSAT, HeldHtlcCases
from lnsim.run.workloads.edge_cases.recording_tower import RecordingTower
from lnsim.run.workloads.edge_cases.splices import ANNOUNCE_BLOCKS
from lnsim.run.workloads.edge_cases.suite import CLOSE_BLOCKS, FINAL_BLOCKS, Case, at_rest, expect, hashed
from lnsim.scenario.workloads import HUB
from node.bitcoin.transaction import parse

RETRY_S, POLL_S = 35.0, 0.5  # the hub retries after 30 s at the latest

Revoked = dict[str, int]  # commitments in hex, each with the feerate that its penalty is to pay


class TowerClientCases(HeldHtlcCases):
    def cases(self) -> Sequence[Case]:
        return (
            self._backlog,
            self._lost_reply_and_full_session,
            self._pending_splice,
            self._closed_channel,
            self._inactive_tower,
            self._equal_outputs,
        )

    async def _added(self) -> RecordingTower:
        tower = RecordingTower(self._runtime)
        await tower.start()
        await self._hub.call("addtower", tower=tower.address)
        return tower

    async def _revoke(self) -> Revoked:
        """Commitments of both peers: without HTLCs, with one that has an output, and with a trimmed one too."""
        await at_rest(self._context)
        commitments, preimages, expiry = [], [], await self._height() + FINAL_BLOCKS
        for amount_msat in (LARGE_MSAT // 10, DUST_MSAT, 0):
            commitments += [*await self._payer.call("commitments"), *await self._payee.call("commitments")]
            if amount_msat:
                preimages.append((await self._held(self._payee.name, amount_msat, expiry))[1])
        for preimage in preimages:
            await self._payee.call("settle", preimage=preimage)
        await at_rest(self._context)
        return dict.fromkeys(commitments, (await self._hub.call("towers"))["feerate_per_kw"])

    async def _has_all(self, tower: RecordingTower, revoked: Revoked, when: str) -> None:
        for _ in range(int(RETRY_S / POLL_S)):
            await asyncio.sleep(POLL_S)
            lacking = sum(per_kw not in tower.feerates_per_kw(tx) for tx, per_kw in revoked.items())
            if not lacking:
                break
        expect(not tower.violations, f"sent a tower {', '.join(tower.violations)}")
        expect(not lacking, f"a tower cannot punish {lacking} of {len(revoked)} revoked commitments {when}")

    async def _backlog(self) -> None:
        """One tower lags behind the other, while the feerate changes and the hub is killed."""
        prompt, lagging = await self._added(), await self._added()
        lagging.room = 0
        revoked = await self._revoke()
        await self._hub.call("setconfig", values={"towers.feerate_per_kw": self._draw.randint(2_000, 9_000)})
        revoked |= await self._revoke()
        await self._kill()
        await self._has_all(prompt, revoked, "after a restart")
        for room in (2, None):  # first it takes a part of a batch
            lagging.room = room
            await self._hub.call("addtower", tower=lagging.address)
            await asyncio.sleep(POLL_S)
        await self._has_all(lagging, revoked, "after it has refused some")
        for tower in (prompt, lagging):
            await self._hub.call("removetower", tower=tower.key)

    async def _lost_reply_and_full_session(self) -> None:
        tower = await self._added()
        tower.drops_next_reply = True
        revoked = await self._revoke()
        await self._has_all(tower, revoked, "after a lost reply")
        await asyncio.sleep(ACT_S)  # for the hub to delete its queue
        tower.fill_sessions()
        await self._kill()
        await self._has_all(tower, revoked | await self._revoke(), "after a session was full")
        tower.sessions.clear()
        await self._has_all(tower, await self._revoke(), "from after it lost its sessions")
        (listed,) = (each for each in (await self._hub.call("towers"))["towers"] if each["key"] == tower.key)
        expect(listed["missed"], "does not report that a tower has lost its states")
        await self._hub.call("removetower", tower=tower.key)

    async def _inactive_tower(self) -> None:
        """When it is added again, its first address is one where nobody listens."""
        tower = await self._added()
        await self._hub.call("deactivatetower", tower=tower.key)
        unsent = await self._revoke()
        await asyncio.sleep(ACT_S)
        expect(not any(any(tower.feerates_per_kw(tx)) for tx in unsent), "sends states to an inactive tower")
        await self._hub.call("addtower", tower=f"{tower.key}@127.0.0.1:1")
        await self._has_all(tower, await self._revoke(), "at its second address")
        await self._hub.call("removetower", tower=tower.key)

    async def _equal_outputs(self) -> None:
        """An HTLC is as large as the peer's balance, so only their scripts order them. The first one shows the fee."""
        tower, expiry, amount_msat = await self._added(), await self._height() + FINAL_BLOCKS, LARGE_MSAT
        balance_msat, commitments = (await self._channel(self._payer))["remote_msat"], []
        for _ in range(4):
            _, preimage = await self._held(HUB, amount_msat, expiry)
            commitments += await self._payer.call("commitments")
            await self._hub.call("cancel", payment_hash=hashed(preimage))
            await at_rest(self._context)
            left_sat = (balance_msat - LARGE_MSAT) // 1_000
            fee_sat = min(abs(left_sat - each.sat) for each in parse(bytes.fromhex(commitments[0])).outputs)
            amount_msat = (balance_msat - 1_000 * fee_sat) // 2
        revoked = dict.fromkeys(commitments, (await self._hub.call("towers"))["feerate_per_kw"])
        await self._has_all(tower, revoked, "with equal outputs")
        await self._hub.call("removetower", tower=tower.key)

    async def _pending_splice(self) -> None:
        tower, channel = await self._added(), await self._channel(self._payee)
        self._ledger.negotiators.add(HUB)
        await self._hub.call("splice", channel_id=channel["channel_id"], amount_sat=-50_000)
        await self._has_all(tower, await self._revoke(), "while a splice is pending")
        await self._mine_to(await self._height() + ANNOUNCE_BLOCKS)
        await self._hub.call("removetower", tower=tower.key)

    async def _closed_channel(self) -> None:
        """Its own session is deleted, and a shared one stays. It takes a third peer's channel, if there is one."""
        peers = self._context.whole(self._spec.group)[2:]
        if not peers or "sweeps" in self._spec.areas:  # which needs that channel
            return
        tower, channel_id = await self._added(), (await self._channel(peers[0]))["channel_id"]
        for is_alone in (True, False):
            await asyncio.sleep(ACT_S)
            for session_id in list(tower.sessions):
                await self._hub.call("endtowersession", session_id=session_id.hex())
            keysend = self._hub.call("keysend", node_id=peers[0].node_id, amount_msat=LARGE_MSAT)
            await self._book(HUB, peers[0].name, LARGE_MSAT, keysend)
            if is_alone:
                await asyncio.sleep(ACT_S)
                own_session = next(reversed(tower.sessions), b"")
        revoked = await self._revoke()
        self._ledger.closed.add(channel_id)
        await self._hub.call("close", channel_id=channel_id)
        await asyncio.sleep(ACT_S)
        await self._mine_to(await self._height() + CLOSE_BLOCKS)
        await self._has_all(tower, revoked, "after another channel has closed")
        expect(own_session not in tower.sessions, "keeps a session whose only channel is closed")
        await self._hub.call("removetower", tower=tower.key)
