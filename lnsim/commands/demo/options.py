"""The demo's options, and the scenario that is built from them."""

import math
import re
from collections.abc import Sequence

from msgspec import Struct
from msgspec.structs import replace

from lnsim.scenario.model import (
    DIRECT,
    IMPLEMENTATIONS,
    ONION,
    OURS,
    BetweenSpec,
    ChainSpec,
    ChannelsSpec,
    ClusterSpec,
    PeersSpec,
    Scenario,
    Topology,
    TorSpec,
)
from lnsim.scenario.network import SinglePeerSpec
from lnsim.scenario.workloads import HUB, Payments
from node.errors import Refused
from node.inputs.durations import seconds

NAMES = (
    "alice",
    "bob",
    "carol",
    "dave",
    "erin",
    "frank",
    "grace",
    "heidi",
    "ivan",
    "judy",
    "mallory",
    "niaj",
)
MAX_FRONTENDS = 8
TOR = "tor"  # what can be killed beside the node's processes
CAPACITY_SAT = 1_000_000  # little enough for balances to be seen moving
AMOUNT_MSAT = (1_000, 60_000_000)
MAX_DIALLED = 3  # peers that the hub dials and opens a channel with; the others do so themselves
MAX_IN_FLIGHT = 24  # beyond this a slow machine would only queue, and latency would say nothing
PAYMENT_TIMEOUT_S = 30.0
OFFER_EVERY_S, OFFER_MSAT = 4.0, (100_000, 20_000_000)  # seldom enough to be read
BLOCK_S = 10.0  # so that the channels of guests are confirmed too


class ScheduledKill(Struct, frozen=True):
    """The process to kill, and the time after the first payment."""

    what: str
    at_s: float

    def __str__(self) -> str:
        return f"--kill {self.what}@{self.at_s:g}s"


class DemoOptions(Struct, frozen=True, kw_only=True):
    for_s: float | None = None  # None: until told to stop
    seed: int = 0
    peers: int = 5
    frontends: int = 2
    rate_per_s: float = 30.0
    faults: tuple[ScheduledKill, ...] = ()
    tor: bool = False
    web: bool = False
    neighbours: tuple[str, ...] = ()  # a node of each of these implementations beside the peers
    bitcoind: bool = False  # a real one, in place of the embedded chain


def scenario_of(options: DemoOptions) -> Scenario:
    """Every node pays every other. Kills are not workloads: they come from keys, commands and --kill."""
    topology = star(NAMES[: options.peers], ONION if options.tor else DIRECT)
    channels = ChannelsSpec(capacity_sat=CAPACITY_SAT)
    others = {name: PeersSpec(count=1, implementation=name, channels=channels) for name in options.neighbours}
    everyone = (HUB, *topology.peers, *others)
    payments = Payments(
        payers=everyone,
        payees=everyone,
        rate_per_s=options.rate_per_s,
        amount_msat=AMOUNT_MSAT,
        max_in_flight=MAX_IN_FLIGHT,
        timeout_s=PAYMENT_TIMEOUT_S,
    )
    ours = tuple(topology.peers) if len(topology.peers) > 1 else (HUB, *topology.peers)
    offers = replace(
        payments,
        payers=ours,
        payees=ours,
        rate_per_s=1 / OFFER_EVERY_S,
        arrivals="fixed",
        amount_msat=OFFER_MSAT,
        keysend=0.0,
        offers=1.0,
    )
    return Scenario(
        name="demo",
        duration_s=options.for_s or math.inf,
        topology=replace(
            topology,
            cluster=ClusterSpec(
                frontends=options.frontends,
                tor=TorSpec() if options.tor else None,
                backend={"features": {"splicing": True}},
            ),
            peers=topology.peers | others,
            chain=ChainSpec(bitcoind=options.bitcoind, block_interval_s=BLOCK_S),
        ),
        workloads=(payments, offers),
        expect=("payments.dropped_ratio <= 100%",),  # drops are shown, and are no fault of the node
    )


def star(names: Sequence[str], through: str = DIRECT) -> Topology:
    """Each peer has one channel with the hub, opened by the side that dials."""
    dialled = names[1::2][:MAX_DIALLED]
    dialling = SinglePeerSpec(channels=ChannelsSpec(capacity_sat=CAPACITY_SAT), through=through)
    return Topology(
        peers={
            name: SinglePeerSpec(channels=ChannelsSpec(each=0)) if name in dialled else dialling
            for name in names
        },
        channels=tuple(BetweenSpec(of=(HUB, name), capacity_sat=CAPACITY_SAT) for name in dialled),
    )


def duration(text: str) -> float:
    """Seconds in "20s", "1.5m", "2h" or "20". Raises Refused."""
    return seconds(text, least_s=1e-6)


def fault(text: str) -> ScheduledKill:
    """Parse a --kill such as "frontend@8s". Raises Refused."""
    what, at, when = text.partition("@")
    if not at or not (what in ("frontend", "backend", TOR) or re.fullmatch(r"f[1-9]", what)):
        raise Refused(f'"{text}" is not a valid --kill; use frontend@8s, f1@8s, backend@8s or tor@8s')
    return ScheduledKill(what, duration(when))


def implementations(text: str) -> tuple[str, ...]:
    """Parse a --with such as "lnd,cln". Raises Refused."""
    names = tuple(dict.fromkeys(name.strip() for name in text.split(",") if name.strip()))
    known = [name for name in IMPLEMENTATIONS if name != OURS]
    for name in names:
        if name not in known:
            raise Refused(f'--with {text}: "{name}" is none of {", ".join(known)}')
    return names


def check_faults(options: DemoOptions) -> None:
    """Raises Refused for the first --kill that these options make impossible."""
    for each in options.faults:
        if each.what == TOR and not options.tor:
            raise Refused(f"{each}: needs --tor")
        if each.what[1:].isdigit() and int(each.what[1:]) > options.frontends:
            raise Refused(f"{each}: there {_frontends(options.frontends)}")
        if options.for_s is not None and each.at_s >= options.for_s:
            raise Refused(f"{each} comes after the end (--for {options.for_s:g}s)")


def _frontends(count: int) -> str:
    if count == 1:
        return "is only f1"
    return f"are only f1 {'and' if count == 2 else 'to'} f{count}"
