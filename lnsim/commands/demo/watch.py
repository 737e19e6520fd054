"""Polls what the demo's view shows besides the run's metrics: sessions, balances, payments and tor."""

import asyncio
import contextlib
import time
from collections import Counter, deque
from collections.abc import Callable, Coroutine, Sequence
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from lnsim.commands.demo.options import TOR
from lnsim.commands.view.scene import (
    PULSE_S,
    EventLine,
    PaymentAnimation,
    PeerState,
    ProcessHealth,
    TorState,
    ViewSnapshot,
)
from lnsim.process.api_client import CallFailed, calls
from lnsim.process.process import ProcessFailed
from lnsim.run.checks.balances import PHASE_FORCED
from lnsim.run.payment_log import PaymentLogLine
from lnsim.run.payment_runner import BLINDED_OFFER, OFFERS
from lnsim.scenario.foreign import leaves
from lnsim.scenario.model import ONION, OURS
from lnsim.scenario.network import node_names
from lnsim.scenario.stage import Stage
from lnsim.scenario.workloads import BACKEND
from node.schema.channels import ChannelInfo

if TYPE_CHECKING:
    from lnsim.stages.onion.site import RunOnionService

QUICK_LOOKS = 5  # within a look, while somebody is away: how long that takes is worth knowing
MAX_NOTES = 200
MAX_GUESTS = 3  # more would not fit the picture
PULSES_PER_S = 7  # more would clutter the diagram
TOR_DOWN_S = 1.5  # from a kill to the new start, as a service manager does it


class DemoMonitor:
    """The demo's current state, which `look` updates."""

    def __init__(self, stage: Stage) -> None:
        self.carried: Counter[str] = Counter()  # payments settled, by the frontends of those who took part
        self.guests: dict[str, str] = {}  # names of peers that somebody else connected, by node id
        self._stage = stage
        self._began_s = time.monotonic()
        self._notes: deque[EventLine] = deque(maxlen=MAX_NOTES)
        topology = stage.scenario.topology
        specs = {name: spec for group, spec in topology.peers.items() for name in node_names(group, spec)}
        self._peers = {name: PeerState(name=name, by_onion=it.through == ONION) for name, it in specs.items()}
        others = [name for name, spec in specs.items() if spec.implementation != OURS]
        self.rows = {name: name for name in (BACKEND, *stage.frontends, "chain")}  # labels, by process
        self.rows["workers"] = f"{len(specs) - len(others)} peers"
        self.rows |= {name: name for name in (*others, *([TOR] if topology.cluster.tor else ()))}
        self._has_leaves = bool(leaves(topology))
        self._held: dict[str, str] = {}  # the frontend of each session, by node id
        self._channels: dict[str, ChannelInfo] = {}  # by node id of the peer
        self._offline_since_s: dict[str, float] = {}  # peers that lost their session, and when
        self._failures: Counter[str] = Counter()  # since the last look, by reason
        self._pulses: deque[PaymentAnimation] = deque()
        self._height = 0

    def now_s(self) -> float:
        return time.monotonic() - self._began_s

    def say(self, kind: str, text: str) -> None:
        self._notes.append(EventLine(self.now_s(), kind, text))

    def sessions(self, frontend: str) -> int:
        return sum(name == frontend for name in self._held.values())

    def drawn_on(self, scene: ViewSnapshot) -> ViewSnapshot:
        return replace(
            scene,
            now_s=self.now_s(),
            height=self._height or scene.height,
            frontends=tuple(replace(each, sessions=self.sessions(each.name)) for each in scene.frontends),
            peers=tuple(self._peers.values()),
            pulses=tuple(self._pulses),
            notes=tuple(self._notes),
        )

    def paid(self, line: PaymentLogLine) -> None:
        """Count it for the frontends that carried it; a few of the payments are drawn."""
        if line.outcome in ("dropped", "pending"):
            return
        now_s, pulses, is_settled = self.now_s(), self._pulses, line.outcome == "settled"
        if is_settled:
            ends = {self._peers[name].frontend for name in (line.payer, line.payee) if name in self._peers}
            self.carried.update(name for name in ends if name)
            if line.kind in OFFERS:
                offer = "blinded offer" if line.kind == BLINDED_OFFER else "BOLT 12 offer"
                sat = (line.amount_msat or 0) // 1_000
                self.say("good", f"{line.payer} paid {line.payee}'s {offer}: {sat:,} sat")
        else:
            self._failures[line.reason.partition(" (")[0]] += 1
        while pulses and now_s - pulses[0].began_s > PULSE_S:
            pulses.popleft()
        if not (is_settled and pulses) or now_s - pulses[-1].began_s > 1 / PULSES_PER_S:
            pulses.append(PaymentAnimation(line.payer, line.payee, now_s, is_settled))

    def cut(self, frontend: str) -> int:
        """Mark the peers of a killed frontend as disconnected. Returns their number."""
        sessions = self.sessions(frontend)
        self._place({node_id: name for node_id, name in self._held.items() if name != frontend})
        return sessions

    async def look(self, for_s: float, *, tells_blocks: bool) -> None:
        """Poll once, and keep polling for `for_s` while any peer is disconnected."""
        failures, self._failures = self._failures, Counter()
        for reason, count in failures.most_common():  # in one line: a killed frontend causes many
            self._notes.append(EventLine(self.now_s(), "bad", reason, failed=count))
        for turn in range(QUICK_LOOKS):
            if self._stage.groups and (self._offline_since_s or not turn):
                with contextlib.suppress(CallFailed):  # the backend is down; processes and notes say so
                    await self._ask(is_quick=turn > 0, tells_blocks=tells_blocks)
            await asyncio.sleep(for_s / QUICK_LOOKS)

    async def _ask(self, *, is_quick: bool, tells_blocks: bool) -> None:
        hub, is_up = self._stage.hub, self._stage.is_up
        assert hub is not None
        if not is_quick:
            self._channels = {
                c["node_id"]: c for c in await calls(hub).channels() if c["phase"] != PHASE_FORCED
            }
            before, self._height = self._height, (await calls(hub).getinfo())["block_height"]
            if tells_blocks and before and self._height > before:
                self.say("info", f"block {self._height}")
        peers = [peer for peer in await calls(hub).peers() if peer["connected"]]
        # the backend may not know yet that a frontend was killed
        self._place(
            {
                peer["node_id"]: peer["frontend"]
                for peer in peers
                if peer["frontend"] and is_up(peer["frontend"])
            }
        )

    def _place(self, held: dict[str, str]) -> None:
        self._held = held
        own = {node.node_id: node.name for group in self._stage.groups.values() for node in group.nodes}
        for node_id in held.keys() - own.keys() - self.guests.keys():
            # Electrum's gossip feed connects as an unknown peer; counting it as a guest would weaken the
            # balance checks
            if len(self.guests) < MAX_GUESTS and (node_id in self._channels or not self._has_leaves):
                name = self.guests[node_id] = f"guest{len(self.guests) + 1}"
                self._peers[name] = PeerState(name=name)
                self.say("good", f"{name} connected via {held[node_id]}")
        for node_id, name in (own | self.guests).items():
            old, frontend, channel = self._peers[name], held.get(node_id), self._channels.get(node_id)
            self._peers[name] = replace(
                old,
                frontend=frontend,
                hub_msat=channel["local_msat"] if channel else 0,
                peer_msat=channel["remote_msat"] if channel else 0,
                usable=frontend is not None and channel is not None and channel["usable"],
            )
            if frontend is None and old.frontend is not None and node_id in own and channel:
                self._offline_since_s[name] = self.now_s()
            elif frontend is not None and name in self._offline_since_s:
                self.say(
                    "good",
                    f"{name} back via {frontend}, {self.now_s() - self._offline_since_s.pop(name):.1f} s",
                )


class DemoTor:
    """Monitors, restarts and kills the tor of the demo's onion service."""

    def __init__(
        self, site: "RunOnionService", frontends: Sequence[str], say: Callable[[str, str], None]
    ) -> None:
        self._site = site
        self._say = say
        self._names = {site.frontend_config(name)["proxy_listen"]: name for name in frontends}
        self._bootstrapped = self._streams = self._restarts = 0
        self._disturbing: asyncio.Task[None] | None = None

    async def look(self) -> None:
        if self._site.tors.up and not self._is_offline:
            self._bootstrapped = self._site.tors.bootstrapped()
            with contextlib.suppress(ProcessFailed):
                self._streams = await self._site.tors.streams()

    def state(self) -> TorState:
        picture, address = self._site.picture, self._site.address
        return TorState(
            health=ProcessHealth.DOWN
            if self._is_offline
            else ProcessHealth.UP
            if address
            else ProcessHealth.STARTING,
            address=address,
            bootstrapped=self._bootstrapped,
            published_ago_s=picture.get("published_ago_s"),
            targets=tuple((self._names[it["address"]], bool(it["up"])) for it in picture.get("targets", ())),
            circuits=picture.get("client_circuits", 0),
            streams=self._streams,
        )

    def summary(self) -> dict[str, Any]:
        state = self.state()
        return {
            "address": state.address,
            "restarts": self._restarts,
            "descriptor_uploads": self._site.picture.get("descriptor_uploads", 0),
            "targets_up": sum(up for _, up in state.targets),
            "circuits": state.circuits,
            "streams": state.streams,
        }

    def restart(self) -> bool:
        """Begin to restart tor. False if it is down, or has not started yet."""
        return self._disturb(self._site.restart, "tor restarted")

    def kill(self) -> bool:
        """As `restart`, but kill tor as a crash would."""
        return self._disturb(lambda: self._site.kill(TOR_DOWN_S), "tor killed")

    async def finish(self) -> None:
        """Wait until tor is back, before the final balances are read."""
        if self._disturbing is not None:
            await asyncio.wait([self._disturbing])

    @property
    def _is_offline(self) -> bool:
        """Its tor is down, or has not published yet."""
        return self._disturbing is not None and not self._disturbing.done()

    def _disturb(self, work: Callable[[], Coroutine[Any, Any, None]], text: str) -> bool:
        if self._is_offline or not self._site.address:
            return False
        self._restarts += 1
        self._bootstrapped = self._streams = 0
        self._say("bad", text)
        self._disturbing = asyncio.create_task(self._back(work()), name=text)
        return True

    async def _back(self, work: Coroutine[Any, Any, None]) -> None:
        try:
            await work
        except (ProcessFailed, CallFailed) as failure:
            self._say("bad", str(failure).splitlines()[0])
