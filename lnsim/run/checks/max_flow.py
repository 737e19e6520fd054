"""Computes what one node can pay another, from all balances. It shares nothing with the node's pathfinding."""

import heapq
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from node.schema.channels import ChannelInfo
from node.schema.forwards import ChannelPolicy

POSSIBLE = "a payment that a maximum flow can carry with a tenth to spare settles"
SPARE = 1.1
MAX_FEE_SHARE = 0.005  # of the amount, for one hop
MAX_CLTV_DELTA = 144  # of one hop


class Edge(NamedTuple):
    """One direction of a channel."""

    sender: str
    receiver: str
    room_sat: int
    is_public: bool


def edges(
    channels: Mapping[str, Sequence[ChannelInfo]],
    policies: Mapping[str, Sequence[ChannelPolicy]],
    payer: str,
    part_msat: int,
) -> list[Edge]:
    """By both ends' word, without the directions whose policy does not suit parts of about this size."""
    ends: dict[str, list[tuple[str, ChannelInfo]]] = {}
    for name, own in channels.items():
        for channel in own:
            ends.setdefault(channel["channel_id"], []).append((name, channel))
    policy_of = {(name, policy["channel_id"]): policy for name, own in policies.items() for policy in own}
    result = []
    for channel_id, both in ends.items():
        for (sender, here), (receiver, there) in (both, both[::-1]) if len(both) == 2 else ():
            room_msat = min(here["spendable_msat"], there["receivable_msat"])
            if sender != payer:
                room_msat = min(room_msat, _forwardable_msat(policy_of.get((sender, channel_id)), part_msat))
            result.append(Edge(sender, receiver, room_msat // 1_000, here["announce"]))
    return result


def _forwardable_msat(policy: ChannelPolicy | None, part_msat: int) -> int:
    if policy is None or policy["disabled"] or policy["htlc_minimum_msat"] > part_msat:
        return 0
    fee_msat = policy["base_msat"] + part_msat * policy["ppm"] // 1_000_000
    is_dear = fee_msat > MAX_FEE_SHARE * part_msat or policy["cltv_delta"] > MAX_CLTV_DELTA
    return 0 if is_dear else policy["htlc_maximum_msat"]


def known_to(payer: str, payee: str, every: Sequence[Edge]) -> list[Edge]:
    """The public channels, the payer's own, and the payee's with the public peers that its invoice can name."""
    public = {edge.receiver for edge in every if edge.is_public and edge.sender != payee}
    return [
        edge
        for edge in every
        if edge.is_public or edge.sender == payer or (edge.receiver == payee and edge.sender in public)
    ]


def path_widths_sat(payer: str, payee: str, known: Sequence[Edge]) -> list[int]:
    """A maximum flow, as what each of its paths carries, the widest first."""
    rooms = [edge.room_sat for edge in known]
    # Ford-Fulkerson: edge i + len(known) is the reverse of edge i, and has the flow of that as its room
    arcs = [(edge.sender, edge.receiver) for edge in known]
    residual = [*rooms, *[0] * len(known)]
    both_ways = [*arcs, *(arc[::-1] for arc in arcs)]
    while path := _widest_path(payer, payee, both_ways, residual):
        width = min(residual[index] for index in path)
        for index in path:
            residual[index] -= width
            residual[(index + len(known)) % len(residual)] += width
    flows, widths = residual[len(known) :], []
    while path := _widest_path(payer, payee, arcs, flows):
        widths.append(min(flows[index] for index in path))
        for index in path:
            flows[index] -= widths[-1]
    return widths


def _widest_path(payer: str, payee: str, arcs: Sequence[tuple[str, str]], rooms: Sequence[int]) -> list[int]:
    """The indices of its arcs; none if there is no path."""
    queue: list[tuple[float, str, list[int]]] = [(-float("inf"), payer, [])]
    seen = set()
    while queue:
        negated_width, name, path = heapq.heappop(queue)
        if name == payee:
            return path
        if name not in seen:
            seen.add(name)
            for index, (sender, receiver) in enumerate(arcs):
                if sender == name and rooms[index] > 0:
                    heapq.heappush(queue, (max(negated_width, -rooms[index]), receiver, [*path, index]))
    return []
