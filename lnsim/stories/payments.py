"""The payments of a story: single ones, the largest possible, and those that the payee holds."""

import asyncio
import secrets
from collections.abc import Iterator, Mapping
from contextlib import suppress
from hashlib import sha256
from typing import NamedTuple

from lnsim.peers.foreign.driver import SAT, HoldInvoiceDriver, NodeDriver, PaymentFailed, PeerChannel
from lnsim.process.api_client import CallFailed
from lnsim.stories.channels import StoryChannel
from lnsim.stories.model import Side, other

DESCRIPTION = "story"
FIRST_KEPT_SAT, KEPT_GROWTH = 300, 1.35


def above_reserve_sat(view: PeerChannel) -> int:
    reserve_sat = view.capacity_sat // 100 if view.reserve_sat is None else view.reserve_sat
    return view.local_msat // SAT - reserve_sat


def descending_sat(view: PeerChannel) -> Iterator[int]:
    """Amounts from the whole balance above the reserve downwards, to find the most that a node lets go."""
    free_sat, kept_sat = above_reserve_sat(view), 0
    while kept_sat < free_sat:
        yield free_sat - kept_sat
        kept_sat = min(max(FIRST_KEPT_SAT, int(kept_sat * KEPT_GROWTH)), kept_sat + 1 + free_sat // 8)


class Unpaid(NamedTuple):
    reason: str
    is_remote: bool = False  # the payer sent its HTLC, and the payee failed it


class StoryHeldPayment(NamedTuple):
    channel: StoryChannel
    payee: HoldInvoiceDriver
    preimage: bytes
    paying: asyncio.Task[Unpaid | None]


class StoryPayments:
    """Payments return None if they settle, and keep their channel's expected balances."""

    def __init__(self, drivers: Mapping[Side, NodeDriver]) -> None:
        self.held: list[StoryHeldPayment] = []
        self._drivers = drivers

    async def pay(self, channel: StoryChannel, payer: Side, amount_msat: int) -> Unpaid | None:
        """Raises CallFailed if the payee makes no invoice."""
        bolt11 = await self._drivers[other(payer)].invoice(amount_msat, DESCRIPTION)
        return await self._pay(channel, payer, amount_msat, bolt11)

    async def pay_most(self, channel: StoryChannel, payer: Side) -> Unpaid | None:
        """Pay what the payer calls spendable; if it does not say, the first of descending amounts that it sends."""
        view = channel.views[payer]
        unpaid: Unpaid | None = Unpaid("nothing is spendable")
        if view.spendable_msat is not None:
            return await self.pay(channel, payer, view.spendable_msat) if view.spendable_msat else unpaid
        for amount_sat in descending_sat(view):
            unpaid = await self.pay(channel, payer, SAT * amount_sat)
            # after a splice, Core Lightning keeps the reserve of the opening, and its peer may ask for more
            if unpaid is None or (unpaid.is_remote and view.funding == channel.first_funding):
                break
        return unpaid

    async def hold(self, channel: StoryChannel, payer: Side, amount_msat: int) -> asyncio.Task[Unpaid | None]:
        """Begin a payment of a hold invoice. Raises CallFailed."""
        payee, preimage = self._drivers[other(payer)], secrets.token_bytes(32)
        assert isinstance(payee, HoldInvoiceDriver), "`load` lets only such ones hold"
        bolt11 = await payee.hold_invoice(amount_msat, DESCRIPTION, sha256(preimage).hexdigest())
        paying = asyncio.create_task(self._pay(channel, payer, amount_msat, bolt11))
        self.held.append(StoryHeldPayment(channel, payee, preimage, paying))
        return paying

    async def release(self, *, settle: bool, within_s: float) -> None:
        """Settle or fail the held payments. Those whose payee does not answer stay held."""
        released = []
        for held in list(self.held):
            if settle:
                with suppress(CallFailed):  # its HTLC never arrived
                    await held.payee.settle(held.preimage.hex())
                    released.append(held)
                    continue
            with suppress(CallFailed):
                await held.payee.cancel(sha256(held.preimage).hexdigest())
                released.append(held)
        waited = [held.paying for held in released if held.channel.asked_close != "force"]
        if waited:
            await asyncio.wait(waited, timeout=within_s)
        await self._forget(released)

    async def abandon(self) -> None:
        await self._forget(list(self.held))

    async def _forget(self, payments: list[StoryHeldPayment]) -> None:
        self.held = [held for held in self.held if held not in payments]
        for held in payments:
            held.paying.cancel()
        await asyncio.gather(*(held.paying for held in payments), return_exceptions=True)

    async def _pay(self, channel: StoryChannel, payer: Side, amount_msat: int, bolt11: str) -> Unpaid | None:
        try:
            await self._drivers[payer].pay_over(channel.views[payer], bolt11)
        except PaymentFailed as failure:
            return Unpaid(failure.reason, failure.is_remote)
        except CallFailed as failure:
            channel.expected_msat.clear()
            return Unpaid(str(failure))
        except asyncio.CancelledError:
            channel.expected_msat.clear()
            raise
        channel.paid(payer, amount_msat)
        return None
