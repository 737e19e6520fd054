"""Reads a network from LND's describegraph, Core Lightning's listchannels, or a sim-ln file."""

import json
from pathlib import Path
from typing import Annotated, TypeVar

import msgspec
from msgspec import Meta, Struct

from lnsim.scenario.model import Policy
from node.errors import Refused

MAX_FILE_BYTES = 512 << 20  # the public graph as describegraph prints it has about 60 MB
SOURCES = "use the output of `lncli describegraph` or `lightning-cli listchannels`, or a sim-ln file"

T = TypeVar("T")
Whole = Annotated[int, Meta(ge=0)]
# Not a tuple: msgspec 0.23 crashes the garbage collector on a union of a bounded int and a tuple.
Range = Whole | Annotated[list[Whole], Meta(min_length=2, max_length=2)]


class Channel(Struct, frozen=True):
    """`policies[i]` is that of `nodes[i]`; None where it has announced none."""

    name: str
    nodes: tuple[str, str]
    capacity_sat: int
    policies: tuple[Policy | None, Policy | None]
    has_inbound_fees: bool = False
    is_public: bool = True


class Activity(Struct, frozen=True):
    """Regular payments, as sim-ln declares them."""

    source: str
    destination: str
    interval_secs: Range
    amount_msat: Range
    start_secs: Whole | None = None
    count: Whole | None = None


class Network(Struct, frozen=True):
    channels: list[Channel]
    aliases: dict[str, str] = {}  # by node id
    activity: list[Activity] = []


def read(path: Path) -> Network:
    """The format is told by the content. Raises Refused."""
    text = _text(path)
    try:
        keys = msgspec.json.decode(text, type=dict[str, msgspec.Raw])
        if "edges" in keys:
            return _from_lnd(_decoded(text, _LndGraph))
        if "channels" in keys:
            return _from_core_lightning(_decoded(text, _ClnChannels))
        if "sim_network" in keys:
            return _from_sim_ln(_decoded(text, _SimFile))
    except (msgspec.DecodeError, ValueError, RecursionError) as error:
        raise Refused(f"{path}: {str(error)!r:.300}; {SOURCES}") from error
    if "nodes" in keys:
        raise Refused(f"{path}: lists nodes but no channels; {SOURCES} that has `sim_network`")
    raise Refused(f"{path}: has none of `edges`, `channels` and `sim_network`; {SOURCES}")


def _text(path: Path) -> str:
    try:
        with path.open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise Refused(f"{path}: is larger than {MAX_FILE_BYTES >> 20} MiB; {SOURCES}")
        return data.decode(json.detect_encoding(data))  # PowerShell redirects output as UTF-16
    except OSError as error:
        raise Refused(f"{path}: {error.strerror}; {SOURCES}") from error
    except UnicodeDecodeError as error:
        raise Refused(f"{path}: is not UTF-8 or UTF-16 text; {SOURCES}") from error


def _decoded(text: str, kind: type[T]) -> T:
    return msgspec.json.decode(text, type=kind, strict=False)  # LND prints 64-bit numbers as strings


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


def _from_lnd(graph: _LndGraph) -> Network:
    channels = []
    for edge in graph.edges:
        one, other = sides = edge.node1_policy, edge.node2_policy
        channels.append(
            Channel(
                _name(edge.channel_id),
                (edge.node1_pub, edge.node2_pub),
                edge.capacity,
                (one.policy() if one else None, other.policy() if other else None),
                any(each.inbound_fee_base_msat or each.inbound_fee_rate_milli_msat for each in sides if each),
            )
        )
    return Network(channels, {node.pub_key: node.alias for node in graph.nodes})


class _ClnDirection(Struct):
    """Releases before 23.05 print amounts as "1000msat"."""

    source: str
    destination: str
    short_channel_id: Annotated[str, Meta(pattern=r"^[0-9]{1,8}x[0-9]{1,8}x[0-9]{1,5}\Z")]
    amount_msat: Whole | str
    base_fee_millisatoshi: Whole
    fee_per_millionth: Whole
    delay: Whole
    htlc_minimum_msat: Whole | str = 0
    htlc_maximum_msat: Whole | str = 0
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


def _from_core_lightning(listed: _ClnChannels) -> Network:
    directions: dict[str, dict[str, _ClnDirection]] = {}
    for each in listed.channels:
        directions.setdefault(each.short_channel_id, {})[each.source] = each
    channels = []
    for name, by_source in directions.items():
        there = next(iter(by_source.values()))
        back = by_source.get(there.destination)
        channels.append(
            Channel(
                name,
                (there.source, there.destination),
                _msat(there.amount_msat) // 1_000,
                (there.policy(), back.policy() if back else None),
                is_public=there.public,
            )
        )
    return Network(channels)


class _SimEnd(Struct):
    pubkey: str
    base_fee: Whole
    fee_rate_prop: Whole
    cltv_expiry_delta: Whole
    min_htlc_size_msat: Whole = 0
    max_htlc_size_msat: Whole = 0
    alias: str = ""

    def policy(self) -> Policy:
        return Policy(
            base_msat=self.base_fee,
            ppm=self.fee_rate_prop,
            cltv_delta=self.cltv_expiry_delta,
            htlc_minimum_msat=self.min_htlc_size_msat,
            htlc_maximum_msat=self.max_htlc_size_msat or None,
        )


class _SimChannel(Struct):
    scid: Whole
    capacity_msat: Whole
    node_1: _SimEnd
    node_2: _SimEnd


class _SimFile(Struct):
    sim_network: list[_SimChannel]
    activity: list[Activity] = []


def _from_sim_ln(file: _SimFile) -> Network:
    channels = [
        Channel(
            _name(each.scid),
            (each.node_1.pubkey, each.node_2.pubkey),
            each.capacity_msat // 1_000,
            (each.node_1.policy(), each.node_2.policy()),
        )
        for each in file.sim_network
    ]
    sides = (end for each in file.sim_network for end in (each.node_1, each.node_2))
    return Network(channels, {end.pubkey: end.alias for end in sides if end.alias}, file.activity)


def _name(scid: int) -> str:
    return f"{scid >> 40}x{scid >> 16 & 0xFFFFFF}x{scid & 0xFFFF}"
