"""API schema: the node's identity, health and settings."""

from collections.abc import Sequence
from typing import Any, Literal, TypedDict

from node.schema.call import Empty, Permission, call
from node.schema.cluster import BitcoindInfo, FrontendInfo

LogLevel = Literal["debug", "info", "warning", "error"]


class GraphTotals(TypedDict):
    """The size of the public graph, and what it lacks.

    `synced_until_s`: the Unix time up to which all gossip of a peer has arrived. `unverified_channels`: announced
    channels that bitcoind could not look up yet. `synced`: nothing is missing now.
    """

    channels: int
    nodes: int
    sequence: int
    synced: bool
    synced_until_s: int | None
    unverified_channels: int


class ForwardCounts(TypedDict):
    """Counts of forwards, and the fees earned."""

    settled: int
    failed: int
    pending: int
    fee_msat: int


class SentCounts(TypedDict):
    """Counts of outgoing payments."""

    settled: int
    failed: int
    pending: int


class ReceivedCounts(TypedDict):
    """The count and sum of incoming payments."""

    count: int
    msat: int


class WalletSummary(TypedDict):
    """The last known on-chain balance, and the anchor reserve."""

    sat: int | None
    kept_for_closes_sat: int


class BackupStatus(TypedDict):
    """The newest static channel backup: its channels, and how many peers keep it."""

    channels: int
    failure: str
    peers: int


class StoreStatus(TypedDict):
    """The database's commits, and what is left of the leader's lease."""

    commits: int
    lease_left_s: float | None


class NodeInfo(TypedDict):
    """The node's identity, chain state and totals."""

    node_id: str
    alias: str
    color: str
    features: str
    network: str
    block_height: int
    block_hash: str
    block_age_s: int
    chain_failure: str | None
    chain_trouble: str | None
    bitcoinds: list[BitcoindInfo]
    epoch: int
    version: str
    addresses: list[str]
    frontends: list[FrontendInfo]
    graph: GraphTotals
    forwards: ForwardCounts
    sent: SentCounts
    received: ReceivedCounts
    wallet: WalletSummary
    channel_backup: BackupStatus
    store: StoreStatus
    peers: int
    channels: int
    channels_usable: int
    channels_by_phase: dict[str, int]


class BlockInfo(TypedDict):
    """A block of the active chain."""

    height: int
    hash: str


class RawBlock(BlockInfo):
    """A block, with its bytes in hex if they were asked for."""

    raw: str | None


class LogLevelInfo(TypedDict):
    """The log level in force; null if a program that embeds the node configures its logging."""

    level: str | None


class AlarmInfo(TypedDict):
    """A condition that needs the operator's attention."""

    text: str
    remedy: str
    urgent: bool
    code: str


class WaitInfo(TypedDict):
    """Something that waits for a peer, the chain or another program."""

    wait: str
    subject: str
    id: str
    node_id: str | None
    status: str
    waited_s: int
    due_s: float | None
    due_height: int | None
    waited: str
    reconnections: int
    overdue: bool
    remedy: str


class OnionAddress(TypedDict):
    """An onion address, and whether the node announces it."""

    address: str
    announced: bool


class SettingsChange(TypedDict):
    """One change of the stored settings. `previous` has the values that it replaced."""

    version: int
    at_s: int
    source: str
    values: dict[str, Any]
    previous: dict[str, Any]
    author: str


class StoredSettings(TypedDict):
    """The node's settings by key."""

    version: int
    values: dict[str, Any]
    pending: list[str]
    overridden: list[str]
    history: list[SettingsChange]
    programs_need_local_socket: bool


class ChangedSettings(TypedDict):
    """The settings that a call has changed."""

    version: int
    values: dict[str, Any]
    pending: list[str]
    unchecked: list[str]
    warnings: list[str]


class StatusCalls:
    """Node and settings."""

    @call(Permission.READ)
    def getinfo(self) -> NodeInfo:
        """Return the node's identity, chain state, totals and health."""

    @call(Permission.READ)
    def blocks(self, *, after: str) -> list[BlockInfo]:
        """List up to 500 blocks that follow the block with this hash; after a reorg, those that follow the fork."""

    @call(Permission.READ, is_large=True)
    def block(
        self, *, height: int | None = None, block_hash: str | None = None, raw: bool = False
    ) -> RawBlock:
        """Look up a block by its height in the active chain, or by its hash. Without either, return the tip."""

    @call(Permission.ADMIN)
    def loglevel(self, *, level: LogLevel | None = None) -> LogLevelInfo:
        """Show or change the log level of the leading backend's process. A restart returns to `log.level`."""

    @call(Permission.READ)
    def alarms(self) -> list[AlarmInfo]:
        """List conditions that need the operator's attention, the most urgent first, each with a remedy.

        A cause hides its consequences, and the call needs no database. [Incidents](../operate/incidents.md) explains
        each `code`.
        """

    @call(Permission.READ)
    def waits(self, *, overdue: bool = False) -> list[WaitInfo]:
        """List everything that is [waiting for somebody else](waits.md); with `overdue`, only what has an alarm."""

    @call(Permission.ONION)
    def onion_address(self, *, address: str = "", announce: bool = True) -> OnionAddress:
        """Announce or withdraw an onion address; `lntor` repeats this call. Without `address`, change nothing."""

    @call(Permission.ADMIN)
    def getconfig(self) -> StoredSettings:
        """Return the node's stored settings by key, their version, and the last changes.

        `pending` lists the keys that wait for a restart. `overridden` lists those in which `setconfig` has replaced
        the value of the leader's file.
        """

    @call(Permission.ADMIN)
    def setconfig(
        self,
        *,
        values: dict[str, Any] | None = None,
        unset: Sequence[str] = (),
        if_version: int | None = None,
        to_version: int | None = None,
        author: str = "",
        force: bool = False,
    ) -> ChangedSettings:
        """Change settings of the node, all or none: `values` by key, and `unset` keys back to their defaults.

        A value may be given as text. Every running backend first makes its startup checks and a trial backup, and
        `unchecked` names those that did not. With `if_version`, it is refused if the settings have changed since that
        version. `to_version` instead returns to an earlier version. `author` goes into the history. `force` overrides
        the objection of a backend that is down, or whose bitcoind is. `warnings` names unusual values.
        """

    @call(Permission.ADMIN)
    def stop(self) -> Empty:
        """Shut the backend down cleanly. Frontends hold their sessions for the next backend."""
