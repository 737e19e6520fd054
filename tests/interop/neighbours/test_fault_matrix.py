"""At each message of an open, a payment and a close: the message is lost, and the connection is cut or a side is killed.

Either side begins each of the three. Afterwards the two must agree by themselves, without a force close or an alarm.
The cases of one peer and fault share their processes until one fails. Each can also run alone.
"""

import time
from contextlib import AsyncExitStack
from functools import partial

import pytest
import pytest_asyncio
from fault_pair import Pair, started_pair
from lossy_node import THEM, US, Step
from neighbour import NEIGHBOURS, needs

from lnsim.process.api_client import CallFailed

pytestmark = [pytest.mark.neighbours, pytest.mark.timeout(1_200), pytest.mark.asyncio(loop_scope="module")]

FAULTS = ("cut", "kill_us", "kill_them")
SIDES = (US, THEM)
AMOUNT_MSAT = 10_000_000
RECORD_S = 30  # for the payer to list the outcome, once the channel is at rest
LOST_RECORDS = {
    "lnd": "LND, killed before it signed the HTLC, keeps the payment in flight",
    "core-lightning": "Core Lightning, killed before it stored the HTLC, lists the payment as pending for good",
    "eclair": "Eclair, killed after it removed the fulfilled HTLC, never lists the payment as sent",
}
LOST_SIGNATURES = "LND, killed while its announcement_signatures were only in memory, never makes them again"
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


class SharedPair:
    def __init__(self, peer: str, fault: str) -> None:
        self._start = partial(started_pair, peer, fault)
        self._stack = AsyncExitStack()
        self._pair: Pair | None = None

    async def get(self) -> Pair:
        if self._pair is None:
            self._pair = await self._stack.enter_async_context(self._start())
        return self._pair

    async def stop(self) -> None:
        self._pair = None
        await self._stack.aclose()


@pytest_asyncio.fixture(
    scope="module",
    loop_scope="module",
    params=[
        pytest.param((peer, fault), marks=needs(peer), id=f"{peer}-{fault}")
        for peer in NEIGHBOURS
        for fault in FAULTS
    ],
)
async def shared(request):
    made = SharedPair(*request.param)
    yield made
    await made.stop()


@pytest_asyncio.fixture(loop_scope="module")
async def pair(request, shared, tmp_path):
    """A case that fails leaves both sides' logs in its `tmp_path`."""
    failed_before = request.session.testsfailed
    made = await shared.get()
    yield made
    if request.session.testsfailed > failed_before:
        made.keep_logs(tmp_path)
        await shared.stop()


@pytest.mark.parametrize(
    ("payer", "step"), [(side, step) for side in SIDES for step in payment_steps(side)], ids=str
)
async def test_payment(pair, payer, step):
    node, friend = pair.node, pair.friend
    await pair.agree()
    before_msat = await pair.balance_msat()
    node.lose_at(step)
    if payer == US:
        bolt11 = await friend.invoice(AMOUNT_MSAT)
        payment_hash = (await node.decode(bolt11=bolt11))["payment_hash"]
        pair.begin(node.pay(bolt11=bolt11))
    else:
        invoice = await node.invoice(amount_msat=AMOUNT_MSAT)
        payment_hash = invoice["payment_hash"]
        if (
            friend.name == "core-lightning"
        ):  # an HTLC that an earlier fault dropped counts as a lack of liquidity
            await friend.call("askrene-age", layer="xpay", cutoff=int(time.time()) + 1)
        pair.begin(friend.pay(invoice["bolt11"]))
    await pair.strike()
    await pair.calls_answered()
    await pair.agree()
    late_s = time.monotonic() + RECORD_S
    ended = await pair.until(
        partial(outcome, pair, step, payer, payment_hash, before_msat, late_s), "all tell one outcome"
    )
    if ended in LOST_RECORDS:
        pytest.xfail(LOST_RECORDS[ended])
    print(f"the payment {ended}")


async def outcome(
    pair: Pair, step: Step, payer: str, payment_hash: str, before_msat: int, late_s: float
) -> str | None:
    """The payer's final status, if the balance and our invoice bear it out."""
    if payer == US:
        status = (await pair.node.payment(payment_hash=payment_hash))["status"]
        moved_msat = {"settled": -AMOUNT_MSAT, "failed": 0}.get(status)
    else:
        is_paid = (await pair.node.received(payment_hash=payment_hash))["paid"]
        # Eclair lists only what has settled
        status = next(
            (each.status for each in await pair.friend.sent() if each.payment_hash == payment_hash), "failed"
        )
        if status != ("settled" if is_paid else "failed"):
            is_lost = time.monotonic() > late_s and await has_lost_record(
                pair, step, payment_hash, is_paid=is_paid
            )
            status = pair.friend.name if is_lost else None
        moved_msat = AMOUNT_MSAT if is_paid else 0
    return status if await pair.balance_msat() - before_msat == moved_msat else None


async def has_lost_record(pair: Pair, step: Step, payment_hash: str, *, is_paid: bool) -> bool:
    """Whether the kill came between two writes of the payer, which no message of ours can make up for."""
    if pair.fault != "kill_them":
        return False
    if pair.friend.name == "core-lightning" and not is_paid:
        htlcs = (await pair.friend.call("listhtlcs"))["htlcs"]
        return payment_hash not in {htlc["payment_hash"] for htlc in htlcs}
    if pair.friend.name == "lnd":  # no commitment had the HTLC
        return not is_paid and step.names == ("UpdateAddHtlc",)
    return pair.friend.name == "eclair" and is_paid


@pytest.mark.parametrize(
    ("opener", "step"), [(side, step) for side in SIDES for step in steps_before_funding(side)], ids=str
)
async def test_open_before_funding(pair, opener, step):
    await pair.agree()
    pair.node.lose_at(step)
    pair.begin_open(opener)
    await pair.strike()
    await pair.calls_answered()  # Core Lightning's clean-up after a failed open would end the next one
    if step == Step(US, ("FundingSigned",)):  # we keep it for a while, and the opener need not tell us
        pair.abandoned |= {each["channel_id"] for each in await pair.node.channels() if not each["depth"]}
    await pair.agree()
    assert not await pair.chain.rpc.call("getrawmempool")


@pytest.mark.parametrize("step", STEPS_AFTER_FUNDING, ids=lambda step: str(step or "unconfirmed"))
@pytest.mark.parametrize("opener", SIDES)
async def test_open_after_funding(pair, opener, step):
    node, friend = pair.node, pair.friend
    await pair.agree()
    if step is not None:
        node.lose_at(step)
    pair.begin_open(opener)
    txid = await pair.funding()
    if step is None:
        await pair.strike(at_once=True)
    await pair.chain.mine(friend.confirmations, node, friend)
    if step is not None:
        await pair.strike()
    pair.usable[txid] = opener
    try:
        await pair.agree()
    except CallFailed:
        channel_id = (await pair.ours())[txid]["channel_id"]
        waits = [each["wait"] for each in await node.waits() if each["id"] == channel_id]
        if (friend.name, pair.fault, waits) != ("lnd", "kill_them", ["announcement_signatures"]):
            raise
        pair.abandoned.add(channel_id)
        await pair.agree()
        pytest.xfail(LOST_SIGNATURES)
    await pair.end_calls()
    assert await node.graphchannel(short_channel_id=(await pair.ours())[txid]["short_channel_id"])


@pytest.mark.parametrize("step", CLOSING_STEPS, ids=str)
@pytest.mark.parametrize("closer", SIDES, ids="closer_{}".format)
@pytest.mark.parametrize("opener", SIDES, ids="opener_{}".format)
async def test_close(pair, opener, closer, step):
    await pair.agree()
    txid = await pair.spare_channel(opener)
    pair.node.lose_at(step)
    await pair.begin_close(closer, txid)
    await pair.strike()
    await pair.closed(txid)
