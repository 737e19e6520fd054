"""The hub's simulated host: its disk and its bitcoind, with their faults, and a record of its reports."""

import asyncio
import shutil
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any

from lnsim.chain.builtin_funds import BuiltinWalletTracker
from lnsim.chain.chain_control import FIRST_TIP, burn_address
from lnsim.chain.fee_market import MarketFeerates
from lnsim.chain.model import COIN
from lnsim.chain.rpc.protocol import call
from lnsim.process.api_client import CallFailed
from lnsim.run.checks.needs import DECODABLE
from lnsim.run.checks.oracle import OracleVerdict, judge
from lnsim.scenario.workloads import BACKEND, HUB
from lnsim.stages.world.broadcasts import BroadcastChecker
from lnsim.stages.world.chain import WorldChain
from lnsim.stages.world.checks.chain_record import ChainRecorder
from lnsim.stages.world.checks.fee_caps import FeeCapChecker
from lnsim.stages.world.cluster import WorldCluster
from lnsim.stages.world.cluster_faults import WorldClusterFaults
from lnsim.stages.world.loop import VirtualLoop
from lnsim.stages.world.runtime import WorldRuntime
from lnsim.stages.world.tower import WorldTower
from lnsim.stages.world.world import World
from node.backend.backend import Backend
from node.backend.inspection import inspect
from node.backend.recovery.static_backups import FILE as STATIC_BACKUP
from node.backend.store.identity import SEED_FILE
from node.backend.store.sqlite_store import DATABASE, SqliteStore
from node.bitcoin.block import parse_transaction
from node.channel.commitments import published
from node.crypto.failures import unwrap_failure
from node.errors import MalformedMessage, Refused
from node.payment.htlc import HtlcKey
from node.runtime.diagnosis.alarm import diagnose
from node.runtime.diagnosis.disk import disk_alarms
from node.schema.status import AlarmInfo
from node.wire.bolt4 import decode_failure
from node.wire.codec import Unknown
from node.wire.ids import ChannelId


class WorldHost:
    """Implements `lnsim.run.host.HubHost`. Mutable."""

    def __init__(
        self,
        hub: WorldCluster,
        chain: WorldChain,
        backends: Callable[[], Mapping[str, Backend]],
        track_builtin: Callable[[], BuiltinWalletTracker],
        world: World,
        *,
        has_market: bool,
    ) -> None:
        self.reports: list[Mapping[str, Any]] = []
        self.cluster = WorldClusterFaults(world, hub)
        self.has_lost_data = False
        self.runtime = world.process
        self.tower: WorldTower | None = None
        self.bypassed: set[str] = set()  # peers whose commitment was mined without their knowing
        self.broadcasts = BroadcastChecker(chain, backends)
        self.builtin: BuiltinWalletTracker | None = None  # where the hub has the built-in wallet
        self._chain_record = ChainRecorder(chain, backends, of_htlcs=has_market)
        self._caps = FeeCapChecker(chain, backends) if has_market else None
        self._track_builtin = track_builtin
        self._hub = hub
        self._node = chain.node
        self._bitcoind, self._bitcoinds = chain.bitcoind, chain.bitcoinds
        self._wallet = chain.bitcoind.load_wallet()
        self._backends = backends
        self._copy = hub.directory.with_name(f"{HUB}.copy")
        self._undecodable: list[str] = []
        hub.api.on_serve = self._listen
        hub.neighbour.on_failure = self._decode

    # bitcoind

    def rpc_errors(self, share: float, methods: Collection[str]) -> AbstractContextManager[None]:
        return self._bitcoind.rpc_errors(share, methods)

    def bitcoind_down(self, *, freezes: bool = False) -> AbstractContextManager[None]:
        hub = self._backends().get(HUB)
        statuses = [] if hub is None or hub.bitcoinds is None else hub.bitcoinds.statuses
        in_use = next((n for n, each in enumerate(statuses) if each.is_in_use), 0)
        return self._bitcoinds[in_use].down(freezes=freezes)

    @property
    def has_sound_bitcoind(self) -> bool:
        return not all(each.is_faulty for each in self._bitcoinds)

    def wallet_fault(self, how: str) -> AbstractContextManager[None]:
        return self._bitcoind.wallet_fault(how)

    def skip(self, by_s: float) -> None:
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        loop.skipped_s += by_s

    def load_wallet(self) -> None:
        self._bitcoind.load_wallet()

    def wallet_sat(self) -> int:
        return sum(self._utxos().values())

    def mine_commitment(self, peer: str, channel_id: str) -> None:
        record = self._backends()[peer].channels.by_id[ChannelId(bytes.fromhex(channel_id))]
        tx = published(record.channel, record.keys)
        self.bypassed.add(peer)
        with suppress(Refused):  # the funding output is spent
            call(self._node.session(), "generateblock", [burn_address(FIRST_TIP), [tx.hex()]])

    # the database, the disk and the clock

    def database_frozen(self) -> AbstractContextManager[None]:
        return self._hub.machine.frozen()

    def disk_fault(self, how: str) -> AbstractContextManager[None]:
        return self._hub.machine.disk_fault(how)

    def clock_wrong(self, by_s: float) -> AbstractContextManager[None]:
        return self._hub.machine.clock_wrong(by_s)

    @property
    def has_seen_jump(self) -> bool:
        runtime = self._hub.service(BACKEND).runtime
        return runtime is not None and not runtime.first_clock_error_s

    def alarms_without_backend(self) -> list[AlarmInfo]:
        return [alarm.info for alarm in diagnose(disk_alarms(self._hub.machine.disks))]

    # the tower

    @contextmanager
    def backends_down(self) -> Iterator[None]:
        with ExitStack() as stack:
            for name in self._hub.backends:
                stack.enter_context(self._hub.services[name].held_down())
            yield

    @property
    def is_backed_up(self) -> bool:
        hub = self._backends().get(HUB)
        return hub is not None and not any(each.backlog for each in hub.towers.by_key.values())

    def tower_address(self, *, is_public: bool) -> str:
        assert self.tower is not None, "the scenario's check asks for one"
        return self.tower.public_address if is_public else self.tower.address

    def kill_tower(self, down_s: float) -> None:
        assert self.tower is not None, "the scenario's check asks for one"
        self.tower.service.keep_down(down_s)

    # the chain

    def rpc(self, wallet: str | None, method: str, *params: Any) -> Any:
        try:
            return call(self._node.session(wallet), method, list(params))
        except Refused as error:
            raise CallFailed(f"{method}: {error}") from error

    def published(self, raw: bytes) -> None:
        """The hub hands bitcoind a transaction."""
        tx = parse_transaction(raw)
        self._chain_record.sent(tx)
        if self.has_lost_data:
            self.broadcasts.offered(tx.txid)

    def clear_mempool(self) -> None:
        self._node.chain.follow_fees([MarketFeerates(COIN, COIN, {})])
        self._node.chain.follow_fees(())

    def is_confirmed(self, txid: str) -> bool:
        return bytes.fromhex(txid)[::-1] in self._node.chain.ledger.index

    def was_sent(self, txid: str) -> bool:
        return self._chain_record.was_sent(bytes.fromhex(txid)[::-1])

    def double_spender(self, txid: str) -> str | None:
        found = self._chain_record.double_spender(bytes.fromhex(txid)[::-1])
        return None if found is None else found[::-1].hex()

    def has_builtin_wallet(self) -> None:
        self.builtin = self.builtin or self._track_builtin()

    def judge_claims(self) -> OracleVerdict:
        return judge(self._chain_record.history(self._owns))

    def _owns(self, script: bytes) -> bool:
        return self._wallet.owns(script) or (self.builtin is not None and script in self.builtin.scripts)

    def _utxos(self) -> dict[tuple[bytes, int], int]:
        chain = self._node.chain
        unconfirmed = ((e.tx.txid, index) for e in chain.mempool for index in range(len(e.tx.outputs)))
        coins = ((outpoint, chain.coin(outpoint)) for outpoint in (*chain.ledger.coins, *unconfirmed))
        return {outpoint: coin.sat for outpoint, coin in coins if coin and self._owns(coin.script)}

    # the disk

    def copy_disk(self) -> None:
        """Copy the data directory.

        No commit is in progress between two callbacks, so the files are consistent.
        """
        shutil.copytree(self._hub.directory, self._copy)

    async def lose_disk(self, restore: str, down_s: float, kills: int = 0) -> None:
        await self._hub.fail(down_s, kills, accept_older=restore == "database")
        self.has_lost_data = True
        self.broadcasts.knows_it_is_stale = restore == "database"
        directory = self._hub.directory
        if restore == "snapshot":
            shutil.rmtree(directory)
            shutil.copytree(self._copy, directory)
        elif restore == "database":
            _remove(directory.glob(f"{DATABASE}*"))
            with closing(SqliteStore(self._copy / DATABASE)) as store:
                store.backup(directory / DATABASE)
        else:
            _remove(path for path in directory.iterdir() if path.name not in (SEED_FILE, STATIC_BACKUP))

    # the hub's reports

    def _listen(self, backend: Backend, runtime: WorldRuntime) -> None:
        runtime.process.spawn(self._record(backend), "reports")

    async def _record(self, backend: Backend) -> None:
        async for event in await backend.commands.events(kinds=["payment", "invoice"]):
            self.reports.append(event)

    def _decode(self, channel_id: bytes, htlc_id: int, reason: bytes, by_hub: bool) -> None:
        """Check that the payer can decrypt an update_fail_htlc on the hub's link, if the payer is its receiver."""
        key = HtlcKey(ChannelId(channel_id), True, htlc_id)
        for name, backend in self._backends().items():
            found = backend.sending.parts.get(key) if (name != HUB) is by_hub else None
            if found is None or self.has_lost_data:
                continue
            for part in found[0].payment.parts:
                if part.part_id == found[1] and not _is_readable(part.shared_secrets, reason):
                    where = f"HTLC {htlc_id} of {channel_id.hex()[:8]}"
                    self._undecodable.append(f"{name}: cannot decode the failure of {where}")

    def forfeited_msat(self) -> int:
        return sum(self.broadcasts.forfeited_msat.values())

    def findings(self) -> list[tuple[str, list[str]]]:
        found = [
            (DECODABLE, self._undecodable),
            ("no wallet UTXO stays locked or lost", list(self._unspendable())),
            ("on-chain fees are justified by stake, estimates and deadlines", self.broadcasts.overpaid),
        ]
        if self._caps is not None:
            found.append(("no claim pays more than its documented cap", self._caps.exceeded))
        if self.has_lost_data:
            found.append(
                ("no revoked commitment once the database is known to be stale", self.broadcasts.revoked)
            )
        return [(invariant, list(dict.fromkeys(violations))) for invariant, violations in found]

    def _unspendable(self) -> Iterator[str]:
        locked: Collection[tuple[bytes, int]] = self._wallet.locked
        known = {coin.outpoint for coin in self._wallet.coins()}
        if self.builtin is not None:  # the balance checks cover its balance
            backend, known = self._backends().get(HUB), set(self._utxos())
            locked = () if backend is None else inspect(backend).locked_utxos
        for outpoint, sat in self._utxos().items():
            name = f"{HUB}: UTXO {outpoint[0][::-1].hex()[:8]}:{outpoint[1]} of {sat:,} sat"
            if outpoint in locked:
                yield f"{name} is still locked"
            elif outpoint not in known:
                yield f"{name} is unspent on-chain, and its wallet counts it as spent"


def _remove(paths: Iterator[Path]) -> None:
    for path in list(paths):
        path.unlink()


def _is_readable(shared_secrets: tuple[bytes, ...], reason: bytes) -> bool:
    found = unwrap_failure(shared_secrets, reason)
    try:
        return found is not None and not isinstance(decode_failure(found[1]), Unknown)
    except MalformedMessage:
        return False
