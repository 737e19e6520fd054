"""What each node forwarded and earned in a run, in total and by channel, from its own forwarding history."""

from collections import Counter
from collections.abc import AsyncIterator, Mapping
from typing import Any

from lnsim.metrics.recorder import Recorder
from lnsim.process.api_client import Node
from lnsim.run.checks.afterwards import Channels
from lnsim.scenario.metrics import FORWARDS, OF_A_CHANNEL, OF_A_FORWARDER
from lnsim.scenario.model import Topology
from lnsim.scenario.policies import End, forwarders

PAGE = 10_000  # the most that the API returns at once


async def count_forwards(
    topology: Topology,
    nodes: Mapping[str, Node],
    opened: Mapping[tuple[str, str], End],
    channels: Channels,
    recorder: Recorder,
) -> None:
    """`opened` is by node and channel id, and `channels` are those of the start. Raises CallFailed."""
    for name, ends in forwarders(topology).items():
        if name not in nodes:
            continue
        named = {
            scid: opened[name, channel["channel_id"]].name
            for channel in channels[name]
            if (name, channel["channel_id"]) in opened
            for scid in (channel["short_channel_id"], channel["alias"])
        }
        figures = Counter[str](dict.fromkeys(OF_A_FORWARDER, 0))
        figures.update({f"{end.name}.{figure}": 0 for end in ends for figure in OF_A_CHANNEL})
        async for forward in _history(nodes[name]):
            own = {"count": 1, "volume_msat": forward["out_msat"], "fees_msat": forward["fee_msat"]}
            figures.update(own)
            # A fee belongs to the outgoing channel, whose policy set it. Channels opened by workloads have no name.
            if outgoing := named.get(forward["out_channel"]):
                figures.update({f"{outgoing}.{figure}": value for figure, value in own.items()})
            if incoming := named.get(forward["in_channel"]):
                figures[f"{incoming}.incoming_msat"] += forward["in_msat"]
        figures["failed"] = sum(day["not_forwarded"] for day in await nodes[name].call("days"))
        for figure, value in figures.items():
            recorder.put(f"{FORWARDS}{name}.{figure}", value)


async def _history(node: Node) -> AsyncIterator[dict[str, Any]]:
    after = 0
    while True:
        page = await node.call("forwards", after=after, count=PAGE)
        for forward in page:
            yield forward
        if len(page) < PAGE:
            return
        after = page[-1]["number"]
