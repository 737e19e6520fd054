"""Parses and validates a sim-ln file, and converts its activity to workloads."""

import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta, Struct, inspect

from lnsim.scenario import workloads as wl
from lnsim.scenario.model import MAX_DURATION_S
from node.errors import Refused
from node.inputs.text import quoted

Whole = Annotated[int, Meta(ge=0)]
# Not a tuple: msgspec 0.23 crashes the garbage collector on a union of a bounded int and a tuple.
Range = Whole | Annotated[list[Whole], Meta(min_length=2, max_length=2)]

MEAN_AMOUNT_MSAT = 3_800_000  # sim-ln's --expected-pmt-amt
RATE_PER_S = 1.0
MAX_NAMED = 5  # keys in one note
RANDOM_TRAFFIC = (
    "Traffic: sim-ln's random activity, with keysends of 3,800 sat on average between nodes drawn by capacity. "
    "Its rate is ours, 1/s: set workloads[0].rate_per_s. sim-ln sends twice a node's capacity in a month."
)


class SimLnActivity(Struct, frozen=True):
    """Regular payments, as sim-ln declares them."""

    source: str
    destination: str
    interval_secs: Range
    amount_msat: Range
    start_secs: Whole | None = None
    count: Whole | None = None


class SimLnChannelEnd(Struct):
    """One node's side of a channel. Its limits are on the HTLCs that it sends."""

    pubkey: str
    base_fee: Whole
    fee_rate_prop: Whole
    cltv_expiry_delta: Whole
    min_htlc_size_msat: Whole = 0
    max_htlc_size_msat: Whole | None = None
    max_htlc_count: Whole | None = None
    max_in_flight_msat: Whole | None = None
    alias: str = ""


class SimLnChannel(Struct):
    scid: Whole
    capacity_msat: Whole
    node_1: SimLnChannelEnd
    node_2: SimLnChannelEnd


class SimLnNode(Struct):
    """A running node. Its keys show which implementation it is."""

    id: str = ""
    address: str | None = None
    macaroon: str | None = None
    cert: str | None = None
    ca_cert: str | None = None
    client_cert: str | None = None
    client_key: str | None = None
    base_url: str | None = None
    api_username: str | None = None
    api_password: str | None = None
    api_key: str | None = None


class SimLnFile(Struct):
    nodes: list[SimLnNode] = []
    sim_network: list[SimLnChannel] = []
    activity: list[SimLnActivity] = []
    exclude: list[str] = []


def decode(raw: Any) -> tuple[SimLnFile, list[str]]:
    """With notes on its unknown keys. Raises Refused for what sim-ln refuses too."""
    try:
        file = msgspec.convert(raw, SimLnFile, strict=False)
    except msgspec.ValidationError as error:
        raise Refused(f"{error}; correct the sim-ln file") from error
    for error_text in _errors(file):
        raise Refused(error_text)
    unknown = list(dict.fromkeys(_unknown_keys(raw, inspect.type_info(SimLnFile), "")))
    named = ", ".join(quoted(key, 60) for key in unknown[:MAX_NAMED])
    more = f" and {len(unknown) - MAX_NAMED} more" if len(unknown) > MAX_NAMED else ""
    return file, [f"Ignored: unknown keys, which sim-ln ignores too: {named}{more}."] if unknown else []


def _errors(file: SimLnFile) -> Iterator[str]:
    if bool(file.nodes) == bool(file.sim_network):
        yield "a sim-ln file has either `nodes` (running ones) or `sim_network` (simulated ones); fill in one of them"
    if file.exclude and (file.nodes or file.activity):
        yield "exclude: is only for random activity on a `sim_network`, as in sim-ln; leave it out"
    known = {end.pubkey.lower() for each in file.sim_network for end in (each.node_1, each.node_2)}
    for number, node in enumerate(file.exclude):
        if node.lower() not in known:
            yield f"exclude[{number}]: {quoted(node)} is not in `sim_network`; write a node's pubkey"
    scids: set[int] = set()
    for number, channel in enumerate(file.sim_network):
        if channel.scid in scids:
            yield f"sim_network[{number}].scid: {channel.scid} is used twice; give each channel its own"
        if channel.node_1.pubkey.lower() == channel.node_2.pubkey.lower():
            yield f"sim_network[{number}]: both ends have the same pubkey; name two nodes"
        scids.add(channel.scid)
    for number, each in enumerate(file.activity):
        for field, value in (("interval_secs", each.interval_secs), ("amount_msat", each.amount_msat)):
            if isinstance(value, list) and value[0] > value[1]:
                yield f"activity[{number}].{field}: {value} is not a range; write the smaller number first"
        if not _ends(each.amount_msat)[1]:
            yield f"activity[{number}].amount_msat: is 0; write an amount such as 1000"


def _unknown_keys(raw: Any, kind: inspect.Type, path: str) -> Iterator[str]:
    if isinstance(kind, inspect.ListType) and isinstance(raw, list):
        for each in raw:
            yield from _unknown_keys(each, kind.item_type, f"{path}[]")
    if isinstance(kind, inspect.StructType):
        fields = {field.encode_name: field.type for field in kind.fields}
        for key, value in raw.items():
            inner = f"{path}.{key}" if path else key
            yield from _unknown_keys(value, fields[key], inner) if key in fields else [inner]


def _ends(value: Range) -> tuple[int, int]:
    """The least and the most that sim-ln draws: never the upper end of a range."""
    return (value, value) if isinstance(value, int) else (value[0], max(value[0], value[1] - 1))


def paying(activity: SimLnActivity, payer: str, payee: str) -> wl.Payments:
    """Keysends, the first at `start_secs` or else after one interval."""
    (least_s, most_s), (least_msat, most_msat) = _ends(activity.interval_secs), _ends(activity.amount_msat)
    mean_s = (least_s + most_s) / 2
    pace: dict[str, Any] = {"users": 1}
    if mean_s:
        pace = {"rate_per_s": 1 / mean_s, "arrivals": "interval", "jitter": (most_s - mean_s) / mean_s}
        pace["wait_first"] = activity.start_secs is None
    return wl.Payments(
        payers=(payer,),
        payees=(payee,),
        amount_msat=(max(1, least_msat), most_msat),
        amounts="uniform",
        keysend=1.0,
        start_s=activity.start_secs or 0.0,
        count=activity.count,
        **pace,
    )


def declared(
    activities: Sequence[SimLnActivity], names: Mapping[str, str]
) -> tuple[list[wl.Payments], list[str]]:
    """The workloads of those that can run, and notes. `names` is by pubkey and by alias."""
    workloads, notes = [], []
    for number, each in enumerate(activities):
        payer, payee = (
            names.get(node) or names.get(node.lower()) for node in (each.source, each.destination)
        )
        if payer is None or payee is None:
            why = f"{quoted(each.destination if payer else each.source)} is not among the nodes"
        elif payer == payee or each.count == 0:
            why = "its count is 0" if each.count == 0 else "a node pays itself"
        elif (workload := paying(each, payer, payee)).start_s >= MAX_DURATION_S:
            why = "it starts after a day"
        else:
            workloads.append(workload)
            if workload.users:
                notes.append(
                    f"Changed: activity[{number}] has no interval, so each payment starts when the last has ended."
                )
            continue
        notes.append(f"Left out: activity[{number}], because {why}.")
    return workloads, [f"Traffic: {len(workloads)} of the file's {len(activities)} activities.", *notes]


def random_activity(nodes: Sequence[str]) -> wl.Payments:
    return wl.Payments(
        payers=tuple(nodes),
        payees=tuple(nodes),
        rate_per_s=RATE_PER_S,
        pairs="capacity",
        amounts="lognormal",
        amount_msat=(MEAN_AMOUNT_MSAT, MEAN_AMOUNT_MSAT),
        keysend=1.0,
    )


def duration_of(workloads: Sequence[wl.Payments], open_ended_s: float) -> float:
    """Until every `count` is reached. sim-ln runs the others until it is stopped; we do for `open_ended_s`."""

    def end_s(each: wl.Payments) -> float:
        longest_s = (1 + each.jitter) / each.rate_per_s if each.rate_per_s else 0.0
        first_s = each.start_s + each.wait_first * longest_s
        if each.count is None or not longest_s:
            return max(open_ended_s, math.ceil(first_s + open_ended_s / 2))
        return math.floor(first_s + (each.count - 1) * longest_s + 1.001)

    return float(min(MAX_DURATION_S, max(map(end_s, workloads))))
