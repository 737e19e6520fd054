"""The payment benchmark's public graph, which every sender knows. It is generated or read from a file."""

from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from struct import pack

import numpy as np
import typer

from lnsim.commands.bench.payments import graph_csv
from lnsim.commands.bench.payments.graph_csv import COLUMN_LIMITS, POLICY_LIMITS
from lnsim.commands.importer import formats
from lnsim.commands.importer.content import read_content
from lnsim.scenario.graph_generator import REGTEST, shape
from lnsim.scenario.model import Policy
from node.crypto.hashes import sha256
from node.crypto.keys import public_key
from node.errors import Refused
from node.gossip.graph import NetworkGraph
from node.gossip.raw import CHANNEL_ANNOUNCEMENT, CHANNEL_UPDATE, DISABLE
from node.inputs.text import printable
from node.pathfinding.topology import Ints

FIRST_ID = 700_000 << 40  # the short_channel_id of channel 0


class BenchmarkGraph:
    """Columns by edge. Edge 2i is channel i from its node with the lower number, and 2i + 1 is the way back."""

    def __init__(self, rows: Ints) -> None:
        """A row for each channel, with the columns of `COLUMN_LIMITS`."""
        rows = rows[rows[:, 0] != rows[:, 1]]
        numbers, ends = np.unique(rows[:, :2], return_inverse=True)
        ends = ends.reshape(-1, 2)
        is_turned = ends[:, 0] > ends[:, 1]
        sides = rows[:, 3:].reshape(-1, 2, len(POLICY_LIMITS))
        policies = np.where(is_turned[:, None, None], sides[:, ::-1], sides).reshape(-1, len(POLICY_LIMITS))
        ends.sort(axis=1)
        self.nodes, self.channels = len(numbers), len(rows)
        self.source, self.target = ends.ravel(), ends[:, ::-1].ravel()
        self.capacity_msat = np.repeat(rows[:, 2] * 1000, 2)
        enabled, self.minimum_msat, self.maximum_msat, self.base_msat, self.ppm, self.delta = (
            policies.T.copy()
        )
        self.enabled = (enabled == 1) & (self.capacity_msat > 0)
        pairs = np.unique(self.source * self.nodes + self.target)
        self.is_relay = np.bincount(pairs // self.nodes, minlength=self.nodes) > 1  # it has two neighbours
        self._parallel: dict[tuple[int, int], list[int]] = defaultdict(list)
        for edge in np.flatnonzero(self.enabled).tolist():
            self._parallel[self.source[edge], self.target[edge]].append(edge)

    def beside(self, edge: int) -> list[int]:
        """The enabled edges between the same two nodes, this one included."""
        return self._parallel[self.source[edge], self.target[edge]]

    def fee_msat(self, edge: int, amount_msat: int) -> int:
        return int(self.base_msat[edge]) + amount_msat * int(self.ppm[edge]) // 1_000_000

    def allows(self, edge: int, in_msat: int, out_msat: int) -> bool:
        fits = self.minimum_msat[edge] <= out_msat <= self.maximum_msat[edge]
        return bool(self.enabled[edge] and fits and in_msat - out_msat >= self.fee_msat(edge, out_msat))

    def gossip(self) -> tuple[NetworkGraph, list[bytes]]:
        """The unsigned `NetworkGraph`, and each node's id.

        Ids ascend with the node numbers, so directions agree.
        """
        ids = sorted(public_key(sha256(number.to_bytes(4, "big"))) for number in range(self.nodes))
        graph = NetworkGraph(REGTEST)
        columns = (self.delta, self.minimum_msat, self.base_msat, self.ppm, self.maximum_msat)
        for edge, policies in enumerate(zip(*(column.tolist() for column in columns), strict=True)):
            name = pack(">32sQ", REGTEST, FIRST_ID + edge // 2)
            if not edge % 2:
                ends = ids[self.source[edge]] + ids[self.target[edge]]
                announcement = pack(">H258x", CHANNEL_ANNOUNCEMENT) + name + ends + bytes(66)
                graph.add_channel(announcement, int(self.capacity_msat[edge]) // 1000)
            flags = edge % 2 | (0 if self.enabled[edge] else DISABLE)
            graph.add_update(pack(">H64x", CHANNEL_UPDATE) + name + pack(">IBBHQIIQ", 1, 1, flags, *policies))
        return graph, ids


def generated(seed: int, channels: int, nodes: int) -> BenchmarkGraph:
    drawn = shape(seed, channels, nodes)
    columns = (drawn.htlc_minimum_msat, drawn.htlc_maximum_msat, drawn.base_msat, drawn.ppm, drawn.cltv_delta)
    policies = np.column_stack((1 - drawn.disabled, *columns)).reshape(channels, -1)
    return BenchmarkGraph(np.column_stack((drawn.node_1, drawn.node_2, drawn.capacity_sat, policies)))


def imported(path: Path) -> BenchmarkGraph:
    """From CSV, or from a graph that `lnsim import` reads. Either may be compressed. Raises Refused."""
    kind, data = read_content(path, "name a file with a graph", graph_csv.MAX_BYTES)
    if kind == "zip":
        raise Refused(f"{path}: is a zip file or a workbook; unpack it, or save the sheet as CSV")
    if kind == "json":
        rows = np.array(list(_exported(formats.parse(data, path))), np.int64)
    else:
        rows = graph_csv.parse(data, path, lambda note: typer.echo(printable(note), err=True))
    if not len(rows) or (rows[:, 0] == rows[:, 1]).all():
        raise Refused(f"{path}: has no public channel; name a file with a graph")
    return BenchmarkGraph(rows)


def _exported(network: formats.ImportedNetwork) -> Iterator[list[int]]:
    numbers: dict[str, int] = {}
    for channel in network.channels:
        if channel.is_public:
            ends = (numbers.setdefault(node, len(numbers)) for node in channel.nodes)
            one, two = (_policy_row(policy, channel.capacity_sat) for policy in channel.policies)
            row = (*ends, channel.capacity_sat, *one, *two)
            yield [max(0, min(value, most)) for value, most in zip(row, COLUMN_LIMITS.values(), strict=True)]


def _policy_row(policy: Policy | None, capacity_sat: int) -> tuple[int, ...]:
    if policy is None:
        return (0,) * len(POLICY_LIMITS)
    sizes = policy.htlc_minimum_msat or 0, policy.htlc_maximum_msat or capacity_sat * 1000
    return int(not policy.disabled), *sizes, policy.base_msat or 0, policy.ppm or 0, policy.cltv_delta or 0
