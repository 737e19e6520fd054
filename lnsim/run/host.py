"""The interface for disk and bitcoind faults on the hub's host. Only deterministic simulations have it."""

from collections.abc import Sequence
from contextlib import AbstractContextManager
from typing import Any, Protocol, runtime_checkable

from lnsim.process.api_client import CallFailed
from lnsim.run.checks.oracle import OracleVerdict
from lnsim.scenario.stage import HostFaultControl, Stage
from node.runtime.runtime import Runtime
from node.schema.events import InvoiceLine, PaymentLine

PUBLIC_TOWER_STATES = 100  # that the public port of the hub's tower takes


class ClusterFaults(Protocol):
    """Faults of single hosts of the hub's cluster, and between them. Each lasts as long as its block."""

    lasting: int  # counted by the workloads

    def hosts(self, role: str) -> list[str]:
        """Those that have this role now."""
        ...

    def partition(
        self,
        senders: Sequence[str],
        receivers: Sequence[str],
        how: str,
        *,
        one_way: bool = False,
        bytes_per_s: int = 0,
    ) -> AbstractContextManager[None]: ...

    def host_lost(self, name: str) -> AbstractContextManager[None]: ...

    def disk_hung(self, name: str) -> AbstractContextManager[None]: ...

    def is_cut_off(self, peer: str) -> bool:
        """Whether it still has a connection to a frontend that it cannot reach. Only its own pings will end that."""
        ...

    def kill_leader(self) -> None:
        """At once, and not at a kill point."""
        ...

    @property
    def can_serve(self) -> bool:
        """Whether a backend with a sound disk reaches the database, a bitcoind, and a frontend that peers reach."""
        ...


class HubHost(HostFaultControl, Protocol):
    """A fault that is a context manager lasts as long as its block."""

    @property
    def cluster(self) -> ClusterFaults: ...

    @property
    def reports(self) -> Sequence[PaymentLine | InvoiceLine]:
        """The payment and invoice events that the hub's API has published, across all restarts."""
        ...

    @property
    def has_sound_bitcoind(self) -> bool: ...

    def wallet_fault(self, how: str) -> AbstractContextManager[None]: ...

    def backends_down(self) -> AbstractContextManager[None]:
        """Kill every backend at once."""
        ...

    @property
    def is_backed_up(self) -> bool:
        """Whether a backend leads, and its towers have every revoked state."""
        ...

    def kill_tower(self, down_s: float) -> None: ...

    def tower_address(self, *, is_public: bool) -> str:
        """KEY@HOST:PORT of the hub's own tower."""
        ...

    def runtime(self, name: str) -> Runtime:
        """That of a new process on the simulated network."""
        ...

    def skip(self, by_s: float) -> None:
        """The clocks of all nodes jump ahead. The run's own time, and timers that are set, do not."""
        ...

    def load_wallet(self) -> None: ...

    def wallet_sat(self) -> int:
        """The hub's wallet balance according to the chain and the mempool, and not to the wallet's own records."""
        ...

    def copy_disk(self) -> None:
        """Keep the data directory as it is now, for `lose_disk`."""
        ...

    async def lose_disk(self, restore: str, down_s: float, kills: int = 0) -> None:
        """Kill all of the hub's processes; they start after `down_s` from what is restored.

        `kills`: the backend is then killed this many times, each at one of its first commits.
        """
        ...

    def mine_commitment(self, peer: str, channel_id: str) -> None:
        """Mine a block with only the peer's commitment, unless the funding output is already spent."""
        ...

    def rpc(self, wallet: str | None, method: str, *params: Any) -> Any:
        """A call of the network's bitcoind, which has the peers' wallets; no time passes. Raises CallFailed."""
        ...

    def clear_mempool(self) -> None:
        """Evict every transaction. No wallet of bitcoind broadcasts its own again."""
        ...

    def is_confirmed(self, txid: str) -> bool: ...

    def was_sent(self, txid: str) -> bool:
        """Whether the hub has broadcast it."""
        ...

    def double_spender(self, txid: str) -> str | None:
        """The confirmed transaction that keeps this one from ever confirming."""
        ...

    def has_builtin_wallet(self) -> None:
        """The hub has migrated: from now on both of its wallets count."""
        ...

    def judge_claims(self) -> OracleVerdict:
        """Run the claim oracle, at the end of a run with a fee market."""
        ...

    def forfeited_msat(self) -> int:
        """Balances that the hub put at risk with a revoked commitment before anything showed its snapshot to be stale."""
        ...

    def findings(self) -> list[tuple[str, list[str]]]:
        """At the end of a run: invariants, each with its violations."""
        ...


@runtime_checkable
class StageWithHost(Protocol):
    """A stage that has a `HubHost`."""

    @property
    def host(self) -> HubHost: ...


def host_of(stage: Stage) -> HubHost:
    """Raises CallFailed outside of world mode."""
    if not isinstance(stage, StageWithHost):
        raise CallFailed("this scenario has faults that exist in world mode only; run it with --world")
    return stage.host
