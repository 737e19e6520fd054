"""Random splices and dual-funded opens: networks that are all about them, and a few beside other workloads."""

import random
from collections.abc import Iterator, Sequence
from typing import Any

from msgspec.structs import replace

from lnsim.commands.explore.emergencies import GROUP
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import (
    ChainSpec,
    ChannelsSpec,
    ClusterSpec,
    PeersSpec,
    Scenario,
    Topology,
    WalletSpec,
)

DURATION_S = 12.0
BLOCK_S = 0.4  # a splice locks in about a second
CAPACITY_SAT = 1_000_000
EVERY_S = 0.1  # one right after the other
ENDINGS = 5  # splices that end with a close, each of a channel of its own
BESIDE_SHARE = 0.6  # of other seeds that can have splices
FIRST_BESIDE_SEED = 20  # tests and mutants name lower ones for what else they have
HARMLESS = ("disconnect", "disconnect", "frontend", "backend", "backend", "peer", "offline", "blocks")
# Their timing or their accounts leave no room for a splice.
EXCLUSIVE = (
    wl.PeerHabit
    | wl.EdgeCases
    | wl.FeeMarket
    | wl.StuckHtlcs
    | wl.WalletFault
    | wl.BreachWhileDown
    | wl.Negotiated
)

Draw = random.Random


def resizing(draw: Draw) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """Channels are spliced and opened all the time, most of them with a fault after one of their messages."""
    workloads: list[wl.Workload] = [
        *_traffic(draw),
        wl.Splice(group=GROUP, every_s=EVERY_S, interruptions=HARMLESS, amount_sat=(20_000, 700_000)),
        wl.Splice(group=GROUP, every_s=EVERY_S, interruptions=HARMLESS[:2], after=wl.SPLICE_MESSAGES[-4:]),
        wl.Splice(group=GROUP, every_s=EVERY_S, interruptions=HARMLESS, **_replacing(draw)),
        wl.Splice(group=GROUP, every_s=4.0, by="both", bumps=draw.randint(0, 1), start_s=0.2),
        wl.Splice(
            group=GROUP, start_s=DURATION_S - 0.5, interruptions=("stall",), after=wl.SPLICE_MESSAGES[:3]
        ),
    ]
    return _topology(draw, peers=5, each=1), tuple(workloads)


def closing(draw: Draw) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """Dual-funded opens, and channels that end while a splice is pending, confirmed or locked."""
    workloads: list[wl.Workload] = [
        *_traffic(draw),
        wl.DualOpen(group=GROUP, every_s=2.0, interruptions=HARMLESS),
        wl.DualOpen(group=GROUP, every_s=2.0, start_s=0.5, interruptions=HARMLESS[:3], **_replacing(draw)),
    ]
    whens = draw.sample(("pending", "confirmed", "locked") * 2, ENDINGS + 1)
    closers = draw.sample(("breach", "breach", "breach", wl.HUB, "peer"), ENDINGS)
    for turn, (close, when) in enumerate(zip(closers, whens, strict=False)):
        start_s = round(1.0 + turn * (DURATION_S - 4.0) / ENDINGS, 2)
        workloads.append(replace(_ending(draw, GROUP, close, when), start_s=start_s))
    last_s = DURATION_S - 2.0
    workloads.append(
        wl.Splice(group=GROUP, start_s=last_s, interruptions=("force_close",), after=wl.NEGOTIATION[-3:])
    )
    workloads.append(
        wl.DualOpen(
            group=GROUP,
            start_s=last_s,
            close=draw.choice((wl.HUB, "peer")),
            close_when=whens[-1],
            **_replacing(draw),
        )
    )
    topology = _topology(draw, peers=4, each=2)
    policy = {"match_percent": draw.choice((0, 50, 50, 150)), "max_sat": 250_000, "max_pending": 4}
    cluster = replace(topology.cluster, backend=topology.cluster.backend | {"dual_funding": policy})
    return replace(topology, cluster=cluster), tuple(workloads)


def _topology(draw: Draw, *, peers: int, each: int) -> Topology:
    has_standby = draw.random() < 0.5
    cluster = ClusterSpec(
        frontends=2,
        standby=has_standby,
        channels={"max_accepted_htlcs": 10, "minimum_depth": 3},
        backend={"lease_s": 1.0} if has_standby else {},
        wallet=WalletSpec(utxos=draw.choice((6, 40)), utxo_sat=draw.choice((400_000, 2_000_000))),
    )
    kind = draw.choice(("anchors", "anchors", "static_remotekey"))
    channels = ChannelsSpec(each=each, capacity_sat=CAPACITY_SAT, type=kind, announce=draw.random() < 0.8)
    return Topology(
        cluster=cluster,
        peers={GROUP: PeersSpec(count=peers, channels=channels)},
        chain=ChainSpec(block_interval_s=BLOCK_S),
    )


def _traffic(draw: Draw) -> Iterator[wl.Workload]:
    """Some HTLCs are held, so that they are in the commitments of a new funding. Some payments empty a balance."""
    everybody = (GROUP, wl.HUB)
    yield wl.Payments(
        payers=everybody,
        payees=everybody,
        rate_per_s=3.0,
        amount_msat=(10_000, 500_000_000),
        keysend=0.0,
        timeout_s=5.0,
    )
    yield wl.Hodl(
        payers=(GROUP,),
        payees=everybody,
        in_flight=3,
        hold_s=draw.choice((1.0, 2.0)),
        amount_msat=(100_000, 20_000_000),
    )


def _replacing(draw: Draw) -> dict[str, Any]:
    return {
        "bumps": draw.randint(1, 2),
        "bump_by": draw.choice(("initiator", "any")),
        "confirms": draw.choice(("latest", "replaced")),
        "reorg": draw.random() < 0.5,
    }


def _ending(draw: Draw, group: str, close: str, when: str) -> wl.Splice:
    more: dict[str, Any] = _replacing(draw) if draw.random() < 0.6 else {"reorg": draw.random() < 0.5}
    if close != "breach" and when == "pending" and draw.random() < 0.4:
        more["confirms"] = "commitment"
    return wl.Splice(group=group, close=close, close_when=when, **more)


def beside(
    scenario: Scenario, faults: Sequence[wl.Workload], groups: Sequence[str], seed: int
) -> Iterator[wl.Splice]:
    """Splices that meet the faults of another kind of seed. `groups`: those that can be commanded."""
    draw, others = random.Random(f"splices {seed}"), (*scenario.workloads, *faults)
    is_drawn = seed >= FIRST_BESIDE_SEED and draw.random() < BESIDE_SHARE
    if not is_drawn or not groups or any(isinstance(each, EXCLUSIVE) for each in others):
        return
    group, amount_sat = groups[0], (10_000, 60_000)
    loss = next((each for each in others if isinstance(each, wl.DataLoss)), None)
    if loss is not None:  # pending or locked when the disk is lost, and after the copy or before it
        yield wl.Splice(
            group=group, start_s=round(draw.uniform(0.0, loss.start_s - 0.5), 2), amount_sat=amount_sat
        )
        return
    for _ in range(draw.randint(1, 2)):
        yield wl.Splice(
            group=group,
            start_s=round(draw.uniform(0.0, scenario.duration_s / 2), 2),
            every_s=1.0,
            by=draw.choice(("any", "any", "both")),
            bumps=draw.randint(0, 2),
            bump_by="any",
            amount_sat=amount_sat,
            interruptions=draw.choice(((), ("disconnect",))),
        )
