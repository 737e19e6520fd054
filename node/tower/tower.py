"""The tower process: its ports, its lookout, and its reports to the cluster."""

import asyncio
from collections.abc import Iterator

from prometheus_client.metrics_core import Metric

from node.backend.chain.bitcoind.chain_client import ChainClient
from node.backend.store.identity import CHAIN_HASHES
from node.config.tower import TowerConfig
from node.crypto.keys import public_key
from node.errors import Refused
from node.membership import join_protocol
from node.membership.files import ports_of
from node.membership.sync import MemberSync
from node.runtime import logs
from node.runtime.metrics import counter, gauge, gauges
from node.runtime.runtime import BoundListener, Runtime
from node.tower.keys import load_secrets
from node.tower.lookout import Lookout
from node.tower.port import TowerPort
from node.tower.sessions import LANE, TowerSessions
from node.tower.store import DATABASE, TowerStore

STALE_TIP_S = 3 * 3_600  # a block's timestamp may be an hour old when it is mined
LATE_BLOCKS = 6
NEARLY_FULL = 0.9

log = logs.get("tower")


class Tower:
    def __init__(self, runtime: Runtime, config: TowerConfig, client: ChainClient) -> None:
        """Raises Refused."""
        self._runtime = runtime
        self._config = config
        try:
            config.directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        except OSError as error:
            raise Refused(
                f"tower_dir: {config.directory}: {error.strerror}; let this user write there"
            ) from error
        cluster = config.cluster
        self._sync = MemberSync(runtime, cluster.path, ports_of(config)) if cluster.is_managed else None
        own, public = load_secrets(config.directory, runtime.entropy)
        self.key, self.public_key = public_key(own), public_key(public)
        self.store = TowerStore(config.directory / DATABASE, config.network)
        chain_hash = CHAIN_HASHES[config.network]
        self.sessions = sessions = TowerSessions(runtime, config, self.store)
        self.lookout = Lookout(runtime, client, self.store, chain_hash, sessions.states)
        self._ports = [(config.listen, TowerPort(runtime, sessions, own, chain_hash, is_public=False))]
        if address := config.public.listen:
            self._ports.append((address, TowerPort(runtime, sessions, public, chain_hash, is_public=True)))
        self._listeners: list[BoundListener] = []
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def addresses(self) -> list[str]:
        """Where it listens: for our own nodes, and then for others."""
        return [each.address for each in self._listeners]

    async def start(self) -> None:
        """Raises Refused. It takes states also while bitcoind is away."""
        for address, port in self._ports:
            self._listeners.append(await self._runtime.listen(address, port.protocol))
        self._tasks.append(
            self._runtime.spawn(self.lookout.run(self._config.bitcoind.poll_interval_s), "lookout")
        )
        if self._sync is not None:
            self._tasks.append(self._runtime.spawn(self._report(self._sync), "cluster"))

    async def stop(self) -> None:
        for listener in self._listeners:
            listener.close()
        for task in self._tasks:
            task.cancel()
        for _, port in self._ports:
            await port.close()
        await self._runtime.run_blocking(LANE, self.store.close)

    async def _report(self, sync: MemberSync) -> None:
        """The lookout does not depend on it: the tower is for the time when no backend answers."""
        sync.tower_key = self.key.hex()
        while True:
            sync.warning = "; ".join(self.warnings())
            await sync.once("; ".join(self.problems()))
            await asyncio.sleep(join_protocol.SYNC_INTERVAL_S)

    def problems(self) -> list[str]:
        """Why it would not punish a breach now."""
        lookout = self.lookout
        found = [lookout.failure, self.sessions.failure or lookout.store_failure]
        age_s = self._runtime.now() - lookout.tip_time_s
        if not lookout.failure and self._config.network != "regtest" and age_s > STALE_TIP_S:
            found.append(f"bitcoind's last block is {age_s / 3_600:.0f} hours old")
        return list(filter(None, found))

    def warnings(self) -> Iterator[str]:
        lookout, penalties = self.lookout, self.lookout.penalties
        if lookout.warning:
            yield lookout.warning
        if self.sessions.reserved[False] > NEARLY_FULL * self._config.max_states:
            yield f"its sessions reserve {self.sessions.reserved[False]:,} of {self._config.max_states:,} max_states"
        for each in penalties.pending:
            if not each.is_public and (blocks := lookout.height - each.breach_height) >= LATE_BLOCKS:
                why = penalties.rejected.get((each.breach, each.output_index), "its feerate is too low")
                yield f"the penalty for {each.breach[::-1].hex()} is unconfirmed after {blocks} blocks: {why}"

    def metrics(self) -> Iterator[Metric]:
        sessions, penalties = self.sessions, self.lookout.penalties
        yield gauge(
            "lnnode_tower_ready", "1 if the tower follows the chain and can store", not self.problems()
        )
        yield gauge(
            "lnnode_tower_block_height", "the last block that the tower has checked", self.lookout.height
        )
        for name, about, counts in (
            ("sessions", "sessions on the tower", sessions.counts),
            ("states", "revoked states on the tower", sessions.states),
            ("reserved_states", "states that the tower's sessions may hold", sessions.reserved),
        ):
            rows = [(("own",), counts[False]), (("public",), counts[True])]
            yield gauges(f"lnnode_tower_{name}", about, ("clients",), rows)
        about = "confirmed transactions whose public states have yet to be tried"
        yield gauge("lnnode_tower_unchecked_matches", about, len(self.lookout.public))
        yield counter("lnnode_tower_breaches", "breaches that the tower has found", penalties.found)
        yield gauge(
            "lnnode_tower_pending_penalties", "unconfirmed justice transactions", len(penalties.pending)
        )
