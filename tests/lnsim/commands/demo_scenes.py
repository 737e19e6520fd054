"""Moments of a demo to draw, made without running one."""

import math

from msgspec.structs import replace

from lnsim.commands.view.scene import (
    BreachState,
    EventLine,
    FrontendState,
    PaymentAnimation,
    PaymentsState,
    PeerState,
    ProcessHealth,
    ProcessState,
    TorState,
    ViewSnapshot,
)

NODE_ID = "02" + "ab" * 32
ONION = "k" * 56 + ".onion:9735"


def running(*, killed: bool = False, peers: int = 5) -> ViewSnapshot:
    names = ("alice", "bob", "carol", "dave", "erin", "frank", "grace", "heidi")[:peers]
    frontend_of = ["f2"] * peers if killed else ["f1", "f2", "f2", "f1", "f2", "f1", "f1", "f2"][:peers]
    if killed:
        frontend_of[3] = None
    return ViewSnapshot(
        seed=42,
        now_s=83.4,
        phase="running",
        height=117,
        commits_per_s=61,
        frontends=(
            FrontendState(
                name="f1",
                health=ProcessHealth.DOWN if killed else ProcessHealth.UP,
                sessions=2,
                in_per_s=212,
                out_per_s=198,
            ),
            FrontendState(name="f2", sessions=3, in_per_s=305, out_per_s=311),
        ),
        processes=(
            ProcessState(name="backend", cpu_share=0.31, rss_mb=92),
            ProcessState(
                name="f1",
                health=ProcessHealth.DOWN if killed else ProcessHealth.UP,
                cpu_share=0.06,
                rss_mb=48,
            ),
            ProcessState(name="f2", cpu_share=0.09, rss_mb=48),
            ProcessState(name="chain", cpu_share=0.01, rss_mb=61),
            ProcessState(name=f"{peers} peers", cpu_share=0.87, rss_mb=440),
        ),
        peers=tuple(
            PeerState(
                name=name,
                frontend=frontend,
                hub_msat=(1_200 + 600 * index) * 1_000_000,
                peer_msat=(3_800 - 600 * index) * 1_000_000,
                usable=frontend is not None,
            )
            for index, (name, frontend) in enumerate(zip(names, frontend_of, strict=True))
        ),
        pulses=(
            PaymentAnimation("alice", "carol", 83.0, True),
            PaymentAnimation("bob", "erin", 82.6, True),
            PaymentAnimation("hub", "dave", 83.1, True),
            PaymentAnimation("erin", "hub", 83.2, False),
        ),
        payments=PaymentsState(
            attempted=2_481,
            settled=2_466,
            failed=11,
            pending=4,
            per_s=tuple(30 + 9 * math.sin(tick / 5) + 4 * math.sin(tick) for tick in range(160)),
            p50_ms=41.2,
            p99_ms=97.7,
        ),
        notes=(
            EventLine(0.9, "info", "5 peers connected"),
            EventLine(1.4, "info", "5 channels funded, block 117"),
            EventLine(3.2, "good", "gossip complete, paying"),
            EventLine(61.0, "bad", "f1 killed, 2 sessions cut"),
            EventLine(61.4, "good", "alice back via f2, 0.4 s"),
            EventLine(62.6, "good", "f1 up again, pid 4711"),
        ),
        peer_address=f"{NODE_ID}@127.0.0.1:38411",
        chain_url="http://127.0.0.1:41873",
    )


def robbed(*, seized: bool = False) -> ViewSnapshot:
    """Bob has published an old state; the penalty is out, or has taken everything."""
    scene = running()
    peers = tuple(replace(peer, usable=peer.usable and peer.name != "bob") for peer in scene.peers)
    theft = BreachState(
        breacher="bob", began_s=80.0, claimed_sat=612_000, stake_sat=480_000, capacity_sat=1_000_000
    )
    if seized:
        theft = replace(theft, seized_sat=999_055, seized_s=82.0)
    return replace(scene, peers=peers, breach=theft)


def by_onion(health: ProcessHealth = ProcessHealth.UP) -> ViewSnapshot:
    """Two of the five come through tor."""
    scene = running(killed=True)
    peers = tuple(replace(peer, by_onion=peer.name in ("alice", "carol")) for peer in scene.peers)
    if health is ProcessHealth.STARTING:
        return ViewSnapshot(seed=1, peers=peers, tor=TorState())
    up = health is ProcessHealth.UP
    tor = TorState(
        health=health,
        address=ONION,
        bootstrapped=100 if up else 0,
        published_ago_s=65.2 if up else None,
        targets=(("f1", False), ("f2", True)),
        circuits=3,
        streams=2,
    )
    return replace(scene, peers=peers, tor=tor)
