"""The picture of a running network for `lnsim net status` and the web page, and the log of its events."""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

from lnsim.chain.model import COIN
from lnsim.devnet.network import ANSWER_S, OPEN, KeptNetwork
from lnsim.devnet.nodes import NetworkNode
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.waiting import all_of
from node.rpc.asynchronous import AsyncApiConnection
from node.rpc.errors import ApiError
from node.rpc.protocol import ApiAccess, ApiEndpoint

MAX_EVENTS = 200  # of each sort, so that payments push out no news
RETRY_S = 1.0
PAYMENT = "payment"

Json = dict[str, Any]


class EventLog:
    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._last = now, 0
        self._news, self._payments = deque[Json](maxlen=MAX_EVENTS), deque[Json](maxlen=MAX_EVENTS)

    def add(self, kind: str, **fields: Any) -> None:
        self._last += 1
        event = {"number": self._last, "time_s": self._now(), "kind": kind, **fields}
        (self._payments if kind == PAYMENT else self._news).append(event)

    def after(self, number: int) -> list[Json]:
        newer = (event for event in (*self._news, *self._payments) if event["number"] > number)
        return sorted(newer, key=lambda event: event["number"])


class NetworkObserver:
    """Asks all nodes, and remembers the channels of those that do not answer."""

    def __init__(self, network: KeptNetwork, events: EventLog) -> None:
        self._network, self._events = network, events
        self._known: dict[str, list[Json]] = {}
        self._balances_msat: dict[str, int] = {}  # of channels without a node of ours

    def forget(self) -> None:
        self._known.clear()
        self._balances_msat.clear()

    async def read(self) -> Json:
        network = self._network
        chain, *nodes = await all_of(self._chain(), *map(self._node, list(network.nodes.values())))
        owners = {
            process: name
            for name, node in network.nodes.items()
            for process in node.processes
            if not network.is_shared(process)
        }
        children = network.supervisor.children
        processes = [
            {
                "name": name,
                "node": owners.get(name),
                "is_up": network.is_up(name),
                "pid": children[name].pid if name in children else None,
            }
            for name in network.factories
        ]
        channels = self._channels({node["name"] for node in nodes if node["answers"]})
        return {"chain": chain, "nodes": nodes, "channels": channels, "processes": processes}

    async def _chain(self) -> Json:
        rpc = self._network.rpc
        chain: Json = {"height": None, "mempool": None, "sat_per_vbyte": None}
        with suppress(CallFailed, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                chain["height"] = await rpc.call("getblockcount")
                chain["mempool"] = (await rpc.call("getmempoolinfo"))["size"]
                rate = (await rpc.call("estimatesmartfee", 6)).get("feerate")
                chain["sat_per_vbyte"] = rate and round(rate * COIN / 1_000, 2)
        return chain | {"mine_every_s": self._network.manifest.mine_every_s}

    async def _node(self, node: NetworkNode) -> Json:
        network = self._network
        fields = {"name": node.name, "alias": node.name, "implementation": node.implementation}
        view: Json = {**fields, "node_id": node.node_id, "address": node.address, "wallet_sat": None}
        view |= {"is_up": network.is_up(node.main_process), "answers": False}
        if view["is_up"] and (channels := await network.channels(node)) is not None:
            self._known[node.name], view["answers"] = channels, True
            with suppress(CallFailed, TimeoutError):
                async with asyncio.timeout(ANSWER_S):
                    if node.driver is None:
                        view["alias"] = (await calls(node).getinfo())["alias"]
                    view["wallet_sat"] = await network.wallet_sat(node)
        return view

    def _channels(self, answering: set[str]) -> list[Json]:
        nodes = self._network.nodes
        names = {node.node_id: name for name, node in nodes.items()}
        ends: dict[str, list[tuple[str, Json]]] = {}
        for name in nodes:
            for end in self._known.get(name, ()):
                ends.setdefault(end["channel_id"], []).append((name, end))
        channels = []
        for channel_id, pair in ends.items():
            # A node that answers knows best, and one of ours tells most.
            name, end = min(pair, key=lambda entry: (entry[0] not in answering, bool(nodes[entry[0]].driver)))
            peer = str(names.get(end["node_id"], end["node_id"]))
            is_usable = all(owner in answering and view["usable"] for owner, view in pair)
            phases = [view["phase"] for _, view in ((name, end), *pair) if view["phase"] != OPEN]
            sides = sorted([(name, end["local_msat"]), (peer, end["remote_msat"])], key=self._order)
            channel = {
                "channel_id": channel_id,
                "nodes": [side for side, _ in sides],
                "balances_msat": [msat for _, msat in sides],
                "capacity_sat": end["capacity_sat"],
                "htlcs": end["offered"] + end["received"],
                "state": phases[0].replace("_", " ") if phases else "usable" if is_usable else "offline",
            }
            if all(side not in nodes or nodes[side].driver for side, _ in sides) and not channel["htlcs"]:
                self._infer_payment(channel)
            channels.append(channel)
        return channels

    def _order(self, side: tuple[str, int]) -> int:
        return [*self._network.nodes, side[0]].index(side[0])

    def _infer_payment(self, channel: Json) -> None:
        """No event stream tells of these channels, so a change of the balance stands for the payments."""
        channel_id, now_msat = channel["channel_id"], channel["balances_msat"][0]
        sent_msat = self._balances_msat.get(channel_id, now_msat) - now_msat
        self._balances_msat[channel_id] = now_msat
        if abs(sent_msat) >= 1_000 and channel["state"] == "usable":
            sender = channel["nodes"][sent_msat < 0]
            self._events.add(PAYMENT, channel_id=channel_id, sender=sender, amount_msat=abs(sent_msat))

    async def follow_payments(self, name: str) -> None:
        """Log each HTLC that settles on a channel of this node of ours, until cancelled."""
        node = self._network.nodes[name]
        connection = AsyncApiConnection(ApiEndpoint(ApiAccess(node.api, node.api_password)))
        while True:
            with suppress(ApiError):
                async with aclosing(connection.lines("events", {"kinds": ["htlc"]})) as lines:
                    async for line in lines:
                        if line.get("change") == "settled":
                            self._log_htlc(name, line)
            await asyncio.sleep(RETRY_S)

    def _log_htlc(self, name: str, line: Json) -> None:
        """Each hop is logged by its sender if that is ours, and else by its receiver."""
        nodes = {node.node_id: node for node in self._network.nodes.values()}
        for end in self._known.get(name, ()):
            scid, peer = end["short_channel_id"] or end["alias"], nodes.get(end["node_id"])
            log = partial(self._events.add, PAYMENT, channel_id=end["channel_id"])
            if scid and scid == line["out_channel"]:
                log(sender=name, amount_msat=line["out_msat"])
            if scid and scid == line["in_channel"] and (peer is None or peer.driver is not None):
                log(sender=peer.name if peer else end["node_id"], amount_msat=line["in_msat"])
