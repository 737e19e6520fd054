"""The channels of a story: what each node says of them, and what the steps so far imply."""

from collections.abc import Iterator, Mapping

from msgspec import Struct, field

from lnsim.peers.foreign.driver import NodeDriver, PeerChannel
from lnsim.stories.fundings import CloseKind, StoryFunding
from lnsim.stories.model import SIDES, Side, other


class StoryChannel(Struct, eq=False):
    """A channel that both nodes have called usable."""

    number: int
    first_funding: str
    views: dict[Side, PeerChannel]  # the latest
    is_listed: dict[Side, bool] = field(default_factory=lambda: dict.fromkeys(SIDES, True))
    # A side has no entry while a splice or a payment without an answer leaves its balance unknown.
    expected_msat: dict[Side, int] = field(default_factory=dict)
    splicers: set[Side] = field(default_factory=set)  # since the last confirmation
    asked_close: CloseKind | None = None
    is_close_accepted: bool = False  # else the call failed, and the close may or may not have begun
    ppms: dict[Side, int] = field(default_factory=dict)  # of `policy` steps

    def __str__(self) -> str:
        return f"channel {self.number}"

    @property
    def is_usable(self) -> bool:
        return all(self.is_listed[side] and self.views[side].usable for side in SIDES)

    @property
    def is_closing(self) -> bool:
        return self.asked_close is not None and (self.is_close_accepted or not self.is_usable)

    def paid(self, payer: Side, amount_msat: int) -> None:
        for side, change_msat in ((payer, -amount_msat), (other(payer), amount_msat)):
            if side in self.expected_msat:
                self.expected_msat[side] += change_msat

    def adopt_balances(self) -> None:
        """Take the unknown balances from the nodes, which are at rest."""
        for side in set(SIDES) - self.splicers:
            self.expected_msat.setdefault(side, self.views[side].local_msat)

    def unusable(self) -> Iterator[str]:
        for side, view in self.views.items():
            if not (self.is_listed[side] and view.usable):
                yield f"{self} is {view.state if self.is_listed[side] else 'not listed'} at {side}"

    def pending(self) -> Iterator[str]:
        for side, view in self.views.items():
            if view.offered or view.received:
                yield f"{self} has {view.offered} offered and {view.received} received HTLCs at {side}"

    def wrong_balances(self, within_msat: int, early_sides: set[Side]) -> Iterator[str]:
        """`early_sides` count their splice before it is locked, so the two nodes may mean different fundings."""
        is_comparable = self.splicers.isdisjoint(early_sides)
        for side, view in self.views.items():
            peers_msat = self.views[other(side)].remote_msat
            if is_comparable and abs(view.local_msat - peers_msat) > within_msat:
                yield f"{self}: {side} says it has {view.local_msat:,} msat, and its peer says {peers_msat:,}"
            expected_msat = self.expected_msat.get(side, view.local_msat)
            if abs(view.local_msat - expected_msat) > within_msat:
                yield f"{self}: {side} has {view.local_msat:,} msat, and its payments leave {expected_msat:,}"

    def off_chain(self, funding: StoryFunding) -> Iterator[str]:
        """Where the nodes, or the steps, differ from the chain."""
        if funding.close is not None:
            if (funding.close == "force" and self.asked_close != "force") or self.asked_close is None:
                yield f"{self} had a {funding.close} close that nobody asked for"
            elif any(self.is_listed[side] and view.usable for side, view in self.views.items()):
                yield f"{self} is closed on the chain, and a node calls it usable"
        elif self.is_closing:
            states = ", ".join(f"{view.state} at {side}" for side, view in self.views.items())
            yield f"{self} has no closing transaction: {states}"
        else:
            for side, view in self.views.items():
                if (view.funding, view.capacity_sat) != (funding.outpoint, funding.sat):
                    yield (
                        f"{self} has {view.capacity_sat:,} sat in {view.funding} at {side}, "
                        f"and {funding.sat:,} sat in {funding.outpoint} on the chain"
                    )


class StoryChannels:
    """`refresh` asks the nodes."""

    def __init__(self, drivers: Mapping[Side, NodeDriver]) -> None:
        self.all: list[StoryChannel] = []
        self.accepted_opens = 0
        self.one_sided: list[str] = []  # channels that only one node calls usable
        self._drivers = drivers

    @property
    def live(self) -> list[StoryChannel]:
        return [channel for channel in self.all if not channel.is_closing]

    async def refresh(self) -> None:
        """Raises CallFailed."""
        listed = {side: {v.channel_id: v for v in await self._drivers[side].channels()} for side in SIDES}
        for channel in self.all:
            for side in SIDES:
                view = listed[side].pop(channel.views[side].channel_id, None)
                channel.is_listed[side] = view is not None
                channel.views[side] = view or channel.views[side]
        new = {side: {v.funding: v for v in listed[side].values() if v.usable} for side in SIDES}
        for funding in sorted(new["a"].keys() & new["b"].keys()):
            self.all.append(
                StoryChannel(len(self.all), funding, {side: new[side].pop(funding) for side in SIDES})
            )
        self.one_sided = [
            f"only {side} has a usable channel in {funding}" for side in SIDES for funding in new[side]
        ]
