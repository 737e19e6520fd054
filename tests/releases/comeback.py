"""A kept database of an earlier release, started again by this one."""

from contextlib import suppress
from hashlib import sha256

import lsp_scene
import splice_scene
from scene import ALICE, CLOSE_STOPS_S, HALF_WAY_S, secret
from town import elapse

GO_ON = ("bob", "carol", *HALF_WAY_S, "peggy", "quinn")
CLOSES = (*CLOSE_STOPS_S, "nina", "mike")
BURIED = 8  # blocks
LONG_S = 120.0


def is_open(channel):
    return channel["phase"] not in ("closed", "force_closed", "data_loss")


class Return:
    """The power is back."""

    def __init__(self, town):
        self.town, self.alice = town, town[ALICE]

    async def start(self, store):
        for citizen in self.town.citizens.values():
            await citizen.start(store if citizen is self.alice else None)

        async def connected():
            channels = await self.alice.ask("channels")
            return all(channel["link"] == "online" for channel in channels if is_open(channel))

        await self.town.until(connected, "the peers are back", LONG_S)

    async def decide(self):
        """What was held is settled or given back, by whoever holds it."""
        carol, mike = self.town["carol"], self.town["mike"]
        for payee, what in (
            (carol, "forwarded"),
            (carol, "paid by Alice"),
            (self.alice, "held by Alice"),
            (mike, "offered, shutting down"),
            (self.alice, "received, shutting down"),
        ):
            await payee.ask("settle", preimage=secret(what).hex())
        for payee, what in (
            (carol, "forwarded, to be cancelled"),
            (self.alice, "held by Alice, to be cancelled"),
        ):
            await payee.ask("cancel", payment_hash=sha256(secret(what)).hexdigest())
        if "uma" in self.town.citizens:  # from release 0.4.0 on
            await splice_scene.settle(self.town)
        await self.rest()

    async def rest(self):
        """Until no HTLC is left at either end."""

        async def at_rest():
            views = [await citizen.ask("channels") for citizen in self.town.citizens.values()]
            return not any(ch["offered"] + ch["received"] for view in views for ch in view if is_open(ch))

        await self.town.until(at_rest, "every HTLC has come to its end", LONG_S)

    async def bury(self):
        """What closes is closed, what opens is open."""

        async def signed():  # after a reconnection, a close first waits for the peer's retransmissions
            return not any(
                ch["phase"] in ("shutting_down", "negotiating")
                for ch in await self.alice.ask("channels")
                if self.town_name(ch["node_id"]) in CLOSE_STOPS_S
            )

        await self.town.until(signed, "the interrupted closes are signed", LONG_S)
        await elapse(1.0)  # for the broadcasts
        self.town.mine(BURIED)

        async def buried():
            known = {self.town_name(ch["node_id"]): ch for ch in await self.alice.ask("channels")}
            usable = all(ch["usable"] for name, ch in known.items() if name in GO_ON)
            return usable and not known.keys() & set(CLOSES)

        await self.town.until(buried, "channels close and open", LONG_S)

    def town_name(self, node_id):
        return next(name for name, citizen in self.town.citizens.items() if citizen.node_id == node_id)

    async def pay(self):
        """Over every channel that is left, both ways, and through Alice."""
        ends = [(self.alice, self.town[name]) for name in GO_ON]
        for payer, payee in (*ends, *(end[::-1] for end in ends), (self.town["bob"], self.town["carol"])):
            made = await payee.ask("invoice", amount_msat=2_000_000)
            assert (await payer.ask("pay", bolt11=made["bolt11"]))["status"] == "settled"
        await self.rest()

    async def check(self):
        """Both ends of each channel agree, down to the millisatoshi; what was paid arrived, and nothing else did."""
        for other in self.town.citizens.values():
            if other is self.alice:
                continue
            theirs = {ch["channel_id"]: ch for ch in await other.channels_with(self.alice)}
            for ours in await self.alice.channels_with(other):
                if is_open(ours):
                    end = theirs[ours["channel_id"]]
                    assert (ours["local_msat"], ours["remote_msat"]) == (
                        end["remote_msat"],
                        end["local_msat"],
                    )
                    assert ours["local_msat"] + ours["remote_msat"] == 1_000 * ours["capacity_sat"]
        for payer in self.town.citizens.values():
            for payment in [] if payer.name in lsp_scene.NAMES else await payer.ask("payments"):
                await self.check_payment(payment)

    async def check_payment(self, payment):
        payee, paid = self.town[self.town_name(payment["destination"])], False
        with suppress(payee.program.Refused):  # a keysend that never arrived
            received = await payee.ask("received", payment_hash=payment["payment_hash"])
            paid = received["paid"]
        if payment["status"] == "running":
            assert "force closed" in received["description"], "only what is in a closed channel is open still"
        else:
            assert paid == (payment["status"] == "settled"), payment
