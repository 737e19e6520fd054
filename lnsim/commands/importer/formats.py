"""Reads a network from LND's describegraph, Core Lightning's listchannels, or a sim-ln file."""

import re
from collections.abc import Collection, Sized
from pathlib import Path
from typing import Annotated, Any, TypeVar

import msgspec
from msgspec import Meta, Struct

from lnsim.commands.importer.sim_ln import SimLnActivity, SimLnChannelEnd, SimLnFile, Whole, decode
from lnsim.scenario.model import MAX_CAPACITY_SAT, Limits, Policy
from node.errors import Refused
from node.inputs.json_files import check_values, decode_json, parse_json

MAX_GRAPH_VALUES = 10_000_000  # the public graph has about 3,000,000
MAX_CHANNELS = 500_000  # it has about 50,000
MAX_SIM_LN_BYTES = 64 << 20  # unlike a graph, it is parsed whole; the public network takes about 40 MB
SOURCES = "use the output of `lncli describegraph` or `lightning-cli listchannels`, a sim-ln file or a Polar network"

T = TypeVar("T")
MAX_HTLCS = 483
MIN_IN_FLIGHT_MSAT = 1_000_000  # our nodes refuse a channel with less
NO_LIMIT_MSAT = 1_000 * MAX_CAPACITY_SAT


class ImportedChannel(Struct, frozen=True):
    """`policies[i]` is that of `nodes[i]`; None where it has announced none."""

    name: str
    nodes: tuple[str, str]
    capacity_sat: int
    policies: tuple[Policy | None, Policy | None]
    has_inbound_fees: bool = False
    is_public: bool = True
    limits: tuple[Limits, Limits] | None = None  # on what each of `nodes` sends


class ImportedNetwork(Struct, frozen=True):
    channels: list[ImportedChannel]
    aliases: dict[str, str] = {}  # by node id
    activity: list[SimLnActivity] = []
    excluded: frozenset[str] | None = None  # from sim-ln's random activity; None: it is not sim-ln's network
    notes: list[str] = []


class _TopKeys(Struct):
    """The keys that tell the formats apart. Their values are skipped, not built."""

    edges: msgspec.Raw = msgspec.Raw()
    channels: msgspec.Raw = msgspec.Raw()
    nodes: msgspec.Raw = msgspec.Raw()
    sim_network: msgspec.Raw = msgspec.Raw()
    activity: msgspec.Raw = msgspec.Raw()
    network: msgspec.Raw = msgspec.Raw()
    networks: msgspec.Raw = msgspec.Raw()
    topology: msgspec.Raw = msgspec.Raw()


def top_keys(data: bytearray, path: Path) -> set[str]:
    """Raises Refused, with the line of a syntax error."""
    check_values(data, str(path), MAX_GRAPH_VALUES)
    if re.match(rb"\s*\[", data):
        raise Refused(f"{path}: is a JSON list; {SOURCES}")
    top = decode_json(data, str(path), _TopKeys)
    return {key for key in top.__struct_fields__ if len(getattr(top, key))}


def is_graph(keys: Collection[str]) -> bool:
    return "edges" in keys or ("channels" in keys and "sim_network" not in keys)


def parse(data: bytearray, path: Path) -> ImportedNetwork:
    """A graph or sim-ln's `sim_network`, from JSON. Raises Refused."""
    keys = top_keys(data, path)
    if "edges" in keys:
        graph = _decoded(data, path, _LndGraph)
        _check_count(graph.edges, MAX_CHANNELS, f"{path}: edges")
        _check_count(graph.nodes, MAX_CHANNELS, f"{path}: nodes")
        return _from_lnd(graph)
    if is_graph(keys):
        listed = _decoded(data, path, _ClnChannels)
        _check_count(listed.channels, 2 * MAX_CHANNELS, f"{path}: channels")
        return _from_core_lightning(listed)
    if "sim_network" not in keys:
        raise Refused(f"{path}: has none of `edges`, `channels` and `sim_network`; {SOURCES}")
    raw = parse_whole(data, path)
    try:
        return from_sim_ln(*decode(raw))
    except Refused as error:
        raise Refused(f"{path}: {error}") from error


def parse_whole(data: bytearray, path: Path) -> Any:
    """A file of sim-ln or Polar. Raises Refused."""
    if len(data) > MAX_SIM_LN_BYTES:
        raise Refused(
            f"{path}: is larger than {MAX_SIM_LN_BYTES >> 20} MiB, the limit for a file of sim-ln or Polar; "
            "use a smaller network"
        )
    return parse_json(data, str(path))


def _check_count(entries: Sized, limit: int, where: str) -> None:
    if len(entries) > limit:
        raise Refused(
            f"{where}: has {len(entries):,} entries, and the limit is {limit:,}; use a smaller graph"
        )


def _decoded(data: bytearray, path: Path, kind: type[T]) -> T:
    try:
        return decode_json(data, str(path), kind, strict=False)  # LND prints 64-bit numbers as strings
    except Refused as error:
        raise Refused(f"{error}; {SOURCES}") from error


class _LndPolicy(Struct):
    time_lock_delta: Whole = 0
    min_htlc: Whole = 0
    fee_base_msat: Whole = 0
    fee_rate_milli_msat: Whole = 0
    disabled: bool = False
    max_htlc_msat: Whole = 0
    inbound_fee_base_msat: int = 0
    inbound_fee_rate_milli_msat: int = 0

    def policy(self) -> Policy:
        return Policy(
            base_msat=self.fee_base_msat,
            ppm=self.fee_rate_milli_msat,
            cltv_delta=self.time_lock_delta,
            htlc_minimum_msat=self.min_htlc,
            htlc_maximum_msat=self.max_htlc_msat or None,
            disabled=self.disabled or None,
        )


class _LndEdge(Struct):
    channel_id: Whole
    node1_pub: str
    node2_pub: str
    capacity: Whole
    node1_policy: _LndPolicy | None = None
    node2_policy: _LndPolicy | None = None


class _LndNode(Struct):
    pub_key: str
    alias: str = ""


class _LndGraph(Struct):
    edges: list[_LndEdge]
    nodes: list[_LndNode] = []


def _from_lnd(graph: _LndGraph) -> ImportedNetwork:
    channels = []
    for edge in graph.edges:
        one, other = sides = edge.node1_policy, edge.node2_policy
        channels.append(
            ImportedChannel(
                _name(edge.channel_id),
                (edge.node1_pub, edge.node2_pub),
                edge.capacity,
                (one.policy() if one else None, other.policy() if other else None),
                any(each.inbound_fee_base_msat or each.inbound_fee_rate_milli_msat for each in sides if each),
            )
        )
    return ImportedNetwork(channels, {node.pub_key: node.alias for node in graph.nodes})


_MsatText = Annotated[str, Meta(pattern=r"^[0-9]{1,20}(msat)?\Z")]


class _ClnDirection(Struct):
    """Releases before 23.05 print amounts as "1000msat"."""

    source: str
    destination: str
    short_channel_id: Annotated[str, Meta(pattern=r"^[0-9]{1,8}x[0-9]{1,8}x[0-9]{1,5}\Z")]
    amount_msat: Whole | _MsatText
    base_fee_millisatoshi: Whole
    fee_per_millionth: Whole
    delay: Whole
    htlc_minimum_msat: Whole | _MsatText = 0
    htlc_maximum_msat: Whole | _MsatText = 0
    active: bool = True
    public: bool = True

    def policy(self) -> Policy:
        return Policy(
            base_msat=self.base_fee_millisatoshi,
            ppm=self.fee_per_millionth,
            cltv_delta=self.delay,
            htlc_minimum_msat=_msat(self.htlc_minimum_msat),
            htlc_maximum_msat=_msat(self.htlc_maximum_msat) or None,
            disabled=not self.active or None,
        )


class _ClnChannels(Struct):
    channels: list[_ClnDirection]


def _msat(value: int | str) -> int:
    return value if isinstance(value, int) else int(value.removesuffix("msat"))


def _from_core_lightning(listed: _ClnChannels) -> ImportedNetwork:
    directions: dict[str, dict[str, _ClnDirection]] = {}
    for each in listed.channels:
        directions.setdefault(each.short_channel_id, {})[each.source] = each
    channels = []
    for name, by_source in directions.items():
        there = next(iter(by_source.values()))
        back = by_source.get(there.destination)
        channels.append(
            ImportedChannel(
                name,
                (there.source, there.destination),
                _msat(there.amount_msat) // 1_000,
                (there.policy(), back.policy() if back else None),
                is_public=there.public,
            )
        )
    return ImportedNetwork(channels)


def from_sim_ln(file: SimLnFile, notes: list[str]) -> ImportedNetwork:
    channels = [
        ImportedChannel(
            _name(each.scid),
            (each.node_1.pubkey.lower(), each.node_2.pubkey.lower()),
            each.capacity_msat // 1_000,
            (_sim_policy(each.node_1), _sim_policy(each.node_2)),
            limits=(
                _sim_limits(each.node_1, each.capacity_msat),
                _sim_limits(each.node_2, each.capacity_msat),
            ),
        )
        for each in file.sim_network
    ]
    sides = [end for each in file.sim_network for end in (each.node_1, each.node_2)]
    if low := sum(0 < (end.max_in_flight_msat or 0) < MIN_IN_FLIGHT_MSAT for end in sides):
        notes = [
            *notes,
            f"Changed: {low} values of max_in_flight_msat, to the least of {MIN_IN_FLIGHT_MSAT:,}.",
        ]
    if high := sum((end.max_htlc_count or 0) > MAX_HTLCS for end in sides):
        notes = [*notes, f"Changed: {high} values of max_htlc_count, to BOLT 2's limit of {MAX_HTLCS}."]
    aliases = {end.pubkey.lower(): end.alias for end in sides if end.alias}
    return ImportedNetwork(channels, aliases, file.activity, frozenset(map(str.lower, file.exclude)), notes)


def _sim_policy(end: SimLnChannelEnd) -> Policy:
    """A limit of 0 lets nothing through."""
    return Policy(
        base_msat=end.base_fee,
        ppm=end.fee_rate_prop,
        cltv_delta=end.cltv_expiry_delta,
        htlc_minimum_msat=end.min_htlc_size_msat,
        htlc_maximum_msat=end.max_htlc_size_msat or None,
        disabled=0 in (end.max_htlc_size_msat, end.max_htlc_count, end.max_in_flight_msat) or None,
    )


def _sim_limits(end: SimLnChannelEnd, capacity_msat: int) -> Limits:
    in_flight_msat = max(end.max_in_flight_msat or capacity_msat, MIN_IN_FLIGHT_MSAT)
    return Limits(
        max_accepted_htlcs=min(end.max_htlc_count or MAX_HTLCS, MAX_HTLCS),
        max_htlc_value_in_flight_msat=in_flight_msat if in_flight_msat < capacity_msat else NO_LIMIT_MSAT,
    )


def _name(scid: int) -> str:
    return f"{scid >> 40}x{scid >> 16 & 0xFFFFFF}x{scid & 0xFFFF}"
