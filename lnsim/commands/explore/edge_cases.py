"""Scenarios of edge cases: alone, so that each valid step must succeed, or while the hub's processes fail."""

import random
from collections.abc import Iterator

from lnsim.commands.explore.emergencies import GROUP
from lnsim.scenario import workloads as wl
from lnsim.scenario.model import ChannelsSpec, ClusterSpec, PeersSpec, Topology, WalletSpec

CLIENTS = "clients"
CALM_DURATION_S, FAULTY_DURATION_S = 1.0, 80.0  # the cases go on beyond it

Draw = random.Random


def edge_cases(draw: Draw, *, is_calm: bool) -> tuple[Topology, tuple[wl.Workload, ...]]:
    """Each of the two kinds has one of the two areas that take long."""
    lsp = {
        "lsps1": True,
        "lsps2": True,
        "tokens": ["sesame"],
        "min_fee_msat": draw.choice((1_000, 2_500_000)),
        "fee_ppm": draw.randint(11_000, 19_000),
        "valid_s": 600,
        "hold_s": draw.choice((4, 8)),
    }
    cluster = ClusterSpec(
        frontends=1,
        channels={"max_accepted_htlcs": 10, "minimum_depth": 1, "to_self_delay": 20},
        backend={"lsp": lsp, "fees": {"base_msat": draw.randint(1, 2_000), "ppm": draw.randint(100, 3_000)}},
        wallet=WalletSpec(utxos=draw.choice((3, 8)), utxo_sat=2_000_000),
    )
    kind = "anchors" if is_calm else draw.choice(("anchors", "static_remotekey"))
    channels = ChannelsSpec(capacity_sat=5_000_000, type=kind)
    peers = {
        GROUP: PeersSpec(count=2, channels=channels, channel_config={"to_self_delay": 12}),
        CLIENTS: PeersSpec(count=wl.LSP_CLIENTS, channels=ChannelsSpec(each=0)),
    }
    areas = tuple(each for each in wl.AREAS if each != ("force_close" if is_calm else "lsp_expiry"))
    return Topology(cluster=cluster, peers=peers), (wl.EdgeCases(group=GROUP, clients=CLIENTS, areas=areas),)


def process_faults(draw: Draw, duration_s: float) -> Iterator[wl.Workload]:
    """Far enough apart for most cases to end between two of them."""
    start_s, every_s = round(draw.uniform(0.5, 3.0), 2), round(draw.uniform(2.5, 6.0), 2)
    yield wl.Kill(what=wl.BACKEND, start_s=start_s, every_s=every_s)
    if draw.random() < 0.5:
        yield wl.SlowDisk(delay_s=draw.choice((0.01, 0.05)), for_s=duration_s)
    if draw.random() < 0.5:
        yield wl.ReconnectStorm(group=draw.choice((GROUP, CLIENTS)), start_s=start_s / 2, every_s=every_s + 1)
