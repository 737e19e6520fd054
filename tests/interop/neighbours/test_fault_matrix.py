"""At each message of an open, a payment and a close: the message is lost, and the connection is cut or a side is killed.

Either side begins each of the three. Afterwards the two must agree by themselves, without a force close or an alarm.
"""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from functools import partial

import cluster_node
import pytest
import pytest_asyncio
from lossy_node import THEM, US, LossyNode, Step
from scenes import CHANNEL_SAT, PUSH_MSAT, open_channel, seen_by_both, session_of

from lnsim.process.api_client import CallFailed
from lnsim.process.waiting import wait_until

pytestmark = [
    pytest.mark.neighbours,
    pytest.mark.timeout(3_600),
    pytest.mark.parametrize("fault", ["cut", "kill_us", "kill_them"]),
]

STEP_S = 180  # until a message is sent, and again until all is mended
POLL_S = 0.3
OPEN_TRIES, OPEN_PAUSE_S = 3, 3.0
AMOUNT_MSAT = 10_000_000
SIGNATURES = ("ClosingSigned", "ClosingComplete")  # the first of a side, by either protocol


def other(side: str) -> str:
    return THEM if side == US else US


def steps_before_funding(opener: str) -> list[Step]:
    return [
        Step(opener, ("OpenChannel",)),
        Step(other(opener), ("AcceptChannel",)),
        Step(opener, ("FundingCreated",)),
        Step(other(opener), ("FundingSigned",)),
    ]


# None: while the funding is in the mempool
STEPS_AFTER_FUNDING = [
    None,
    *(Step(side, (name,)) for name in ("ChannelReady", "AnnouncementSignatures") for side in (US, THEM)),
]


def payment_steps(payer: str) -> list[Step]:
    names = ("CommitmentSigned", "RevokeAndAck")
    commitments = [Step(side, (name,), nth) for nth in (1, 2) for side in (US, THEM) for name in names]
    return [Step(payer, ("UpdateAddHtlc",)), Step(other(payer), ("UpdateFulfillHtlc",)), *commitments]


CLOSING_STEPS = [Step(side, names) for names in (("Shutdown",), SIGNATURES) for side in (US, THEM)]


class Pair:
    def __init__(self, chain, node: LossyNode, friend, fault: str) -> None:
        self.chain, self.node, self.friend, self._fault = chain, node, friend, fault
        self._begun: list[asyncio.Task] = []

    def begin(self, call: Coroutine) -> None:
        """Its answer may be lost with the fault: what counts is the state afterwards."""
        self._begun.append(asyncio.create_task(call))

    async def calls_answered(self) -> None:
        """Until then the caller's node may try again."""
        await asyncio.wait(self._begun, timeout=STEP_S)
        await self.end_calls()

    async def end_calls(self) -> None:
        for task in self._begun:
            task.cancel()
        await asyncio.gather(*self._begun, return_exceptions=True)
        self._begun.clear()

    async def strike(self, *, at_once: bool = False) -> None:
        """The fault, once the step's message is lost. Returns when the two are connected again."""
        node, friend = self.node, self.friend
        if at_once:
            node.lost.set()
        else:
            try:
                await asyncio.wait_for(node.lost.wait(), STEP_S)
            except TimeoutError as late:
                late.add_note(
                    f"the message was never sent; calls: {self._begun}\n{await seen_by_both(node, friend)}"
                )
                raise
        before = await session_of(node, friend)
        if self._fault == "kill_us":
            await node.backend.kill()
        elif self._fault == "kill_them":
            friend.child.kill()
            await friend.child.process.wait()
        node.cut()
        if self._fault == "kill_us":
            await node.backend.start()
        elif self._fault == "kill_them":
            await friend.start()
        node.is_cut = False

        async def is_back() -> bool:
            if (
                self._fault == "kill_them"
            ):  # or the pause between our dials would grow with the time that it took
                with suppress(cluster_node.CallFailed):
                    await node.connect(node_id=friend.node_id)
            return await session_of(node, friend) not in (None, before) and await friend.connected(
                node.node_id
            )

        await self.until(is_back, "connected again")

    async def until(self, condition, what: str):
        """Its first true value."""
        found = []

        async def holds() -> bool:
            found[:] = [await condition()]
            return bool(found[0])

        try:
            await wait_until(holds, STEP_S, what, POLL_S)
        except CallFailed as late:
            late.add_note(f"{await seen_by_both(self.node, self.friend)}\nwaits: {await self.node.waits()}")
            raise
        return found[0]

    async def ours(self) -> dict[str, dict]:
        """By funding txid."""
        return {each["funding_txid"]: each for each in await self.node.channels()}

    async def agree(self, usable: set[str]) -> None:
        """Both have these channels usable and at rest, and we wait for nothing that could come."""

        async def at_rest() -> bool:
            ours = {
                txid
                for txid, each in (await self.ours()).items()
                if each["usable"] and not each["offered"] + each["received"]
            }
            theirs = {
                each.funding.partition(":")[0]
                for each in await self.friend.channels()
                if each.usable and not each.offered + each.received
            }
            # an opener that lost our funding_signed broadcasts nothing, and need not tell us
            waits = {each["wait"] for each in await self.node.waits()} - {"their_funding"}
            return ours == theirs == usable and not waits

        await self.until(at_rest, "both agree")
        assert not [each for each in await self.node.channels() if each["failure"]]

    def begin_open(self, opener: str) -> None:
        self.node.lost.clear()
        self.begin(self._open(opener))

    async def _open(self, opener: str) -> None:
        """Again if it fails before the fault: a peer may hang up once when it sees another channel close."""
        terms = {"push_msat": PUSH_MSAT, "announce": True}
        for _ in range(OPEN_TRIES):
            try:
                if opener == US:
                    await self.node.open(node_id=self.friend.node_id, funding_sat=CHANNEL_SAT, **terms)
                else:
                    await self.friend.open_channel(self.node.node_id, CHANNEL_SAT, **terms)
            except (CallFailed, cluster_node.CallFailed) as error:
                if self.node.lost.is_set():
                    return
                print(f"an open by {opener} failed before the fault: {error}", flush=True)
                await asyncio.sleep(OPEN_PAUSE_S)
            else:
                return

    async def begin_close(self, closer: str, txid: str) -> None:
        if closer == US:
            self.begin(self.node.close(channel_id=(await self.ours())[txid]["channel_id"]))
        else:
            (theirs,) = (each for each in await self.friend.channels() if each.funding.startswith(txid))
            self.begin(self.friend.close(theirs.channel_id))


@pytest_asyncio.fixture
async def pair(chain, friend, fault):
    """With one channel, for whose sake our node redials."""
    settings = {"bitcoind": await chain.wallet("ours"), "channels": {"max_pending_per_peer": 4}}
    async with LossyNode(chain.rpc, "ours", **settings) as node:
        await chain.mine(1, node, friend)
        await open_channel(chain, node, friend, by_us=True)
        made = Pair(chain, node, friend, fault)
        yield made
        await made.end_calls()


async def test_payments(pair):
    node, friend = pair.node, pair.friend
    (txid,) = await pair.ours()
    for payer in (US, THEM):
        for step in payment_steps(payer):
            await pair.agree({txid})
            before_msat = (await pair.ours())[txid]["local_msat"]
            node.lose_at(step)
            if payer == US:
                bolt11 = await friend.invoice(AMOUNT_MSAT)
                payment_hash = (await node.decode(bolt11=bolt11))["payment_hash"]
                pair.begin(node.pay(bolt11=bolt11))
            else:
                invoice = await node.invoice(amount_msat=AMOUNT_MSAT)
                payment_hash = invoice["payment_hash"]
                pair.begin(friend.pay(invoice["bolt11"]))
            await pair.strike()
            await pair.calls_answered()
            await pair.agree({txid})
            ended = await pair.until(
                partial(outcome, pair, payer, payment_hash, before_msat), "all tell one outcome"
            )
            print(f"paid by {payer}, lost {step}: {ended}", flush=True)


async def outcome(pair: Pair, payer: str, payment_hash: str, before_msat: int) -> str | None:
    """The payer's final status, if the balance and our invoice bear it out."""
    if payer == US:
        status = (await pair.node.payment(payment_hash=payment_hash))["status"]
    else:  # Eclair lists only what has settled
        listed = (each.status for each in await pair.friend.sent() if each.payment_hash == payment_hash)
        status = next(listed, "failed")
        if (await pair.node.received(payment_hash=payment_hash))["paid"] is not (status == "settled"):
            return None
    (channel,) = await pair.node.channels()
    moved_msat = {"settled": -AMOUNT_MSAT if payer == US else AMOUNT_MSAT, "failed": 0}.get(status)
    return status if channel["local_msat"] - before_msat == moved_msat else None


async def test_opens_and_closes(pair):
    chain, node, friend = pair.chain, pair.node, pair.friend
    usable, closes = (
        set(await pair.ours()),
        [(closer, step) for step in CLOSING_STEPS for closer in (US, THEM)],
    )
    for opener in (US, THEM):
        for step in steps_before_funding(opener):
            await pair.agree(usable)
            node.lose_at(step)
            pair.begin_open(opener)
            await pair.strike()
            # Core Lightning's clean-up after a failed open would end the next one
            await pair.calls_answered()
            await pair.agree(usable)
            assert not await chain.rpc.call("getrawmempool"), step
            print(f"opened by {opener}, lost {step}: abandoned", flush=True)
        for step in STEPS_AFTER_FUNDING:
            if step is not None:
                node.lose_at(step)
            pair.begin_open(opener)
            (txid,) = await chain.mempool()
            await pair.until(partial(is_stored, pair, txid), "the channel is stored")
            if step is None:
                await pair.strike(at_once=True)
            await chain.mine(friend.confirmations, node, friend)
            if step is not None:
                await pair.strike()
            await pair.agree(usable | {txid})
            await pair.end_calls()
            scid = (await pair.ours())[txid]["short_channel_id"]
            assert await node.graphchannel(short_channel_id=scid), step
            print(
                f"opened by {opener}, lost {step or 'nothing, unconfirmed'}: usable and announced", flush=True
            )
            if closes:
                await close(pair, txid, *closes.pop())
            else:
                usable.add(txid)
            await pair.agree(usable)
    assert not closes


async def is_stored(pair: Pair, txid: str) -> bool:
    return (await pair.ours()).get(txid, {}).get("state") == "opening"


async def close(pair: Pair, txid: str, closer: str, step: Step) -> None:
    pair.node.lose_at(step)
    await pair.begin_close(closer, txid)
    await pair.strike()
    await pair.chain.mempool()
    await pair.chain.mine(1, pair.node, pair.friend)

    async def is_closed() -> bool:
        return (await pair.ours())[txid]["state"] == "closed"

    await pair.until(is_closed, "closed cooperatively")
    await pair.end_calls()
    print(f"closed by {closer}, lost {step}: closed cooperatively", flush=True)
