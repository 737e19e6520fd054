"""An immutable snapshot of a run or a demo, with everything that the live view draws."""

from collections.abc import Mapping
from enum import Enum

from msgspec import Struct

from lnsim.metrics.recorder import TimelineMark
from lnsim.run.expectations import ExpectationStatus
from lnsim.run.runner import ScenarioRun
from lnsim.scenario.workloads import BACKEND

PULSE_S = 1.6  # how long a payment is drawn, much longer than it takes


class ProcessHealth(Enum):
    STARTING = "starting"
    UP = "up"
    DOWN = "down"


class FrontendState(Struct, frozen=True, kw_only=True):
    name: str
    health: ProcessHealth = ProcessHealth.UP
    sessions: int = 0
    in_per_s: float = 0.0
    out_per_s: float = 0.0


class ProcessState(Struct, frozen=True, kw_only=True):
    """One process, or several drawn as one."""

    name: str
    health: ProcessHealth = ProcessHealth.UP
    cpu_share: float = 0.0  # of one core
    rss_mb: float | None = None  # None: it is not measured, as in a world


class TorState(Struct, frozen=True, kw_only=True):
    """The onion service in front of the frontends, and the tor that serves it."""

    health: ProcessHealth = ProcessHealth.STARTING
    address: str = ""  # ADDRESS.onion:PORT
    bootstrapped: int = 0  # percent
    published_ago_s: float | None = None  # None: not since tor was started
    targets: tuple[tuple[str, bool], ...] = ()  # frontends, and whether tor gives them connections
    circuits: int = 0  # of clients
    streams: int = 0  # connections of clients


class PeerState(Struct, frozen=True, kw_only=True):
    """A simulated peer and its channel with the hub."""

    name: str
    frontend: str | None = None  # that holds its session
    hub_msat: int = 0
    peer_msat: int = 0
    usable: bool = False
    by_onion: bool = False


class PaymentAnimation(Struct, frozen=True):
    """A payment that moves across the diagram, between two named nodes."""

    payer: str
    payee: str
    began_s: float
    settled: bool


class BreachState(Struct, frozen=True, kw_only=True):
    """A peer that published a revoked commitment, and the penalty that the node took."""

    breacher: str
    began_s: float
    claimed_sat: int  # by the old state
    stake_sat: int  # what it had in the channel
    capacity_sat: int
    seized_sat: int = 0
    seized_s: float | None = None


class PaymentsState(Struct, frozen=True, kw_only=True):
    attempted: int = 0
    settled: int = 0
    failed: int = 0
    pending: int = 0
    dropped: int = 0
    per_s: tuple[float, ...] = ()  # settled, oldest first, one value a second
    p50_ms: float = 0.0
    p99_ms: float = 0.0

    @property
    def latest_per_s(self) -> float:
        return self.per_s[-1] if self.per_s else 0.0


class EventLine(Struct, frozen=True):
    """A line of the event log. `kind` is a MarkKind. For failed payments, the text is their common reason."""

    at_s: float | None  # None: before or after the scenario's own time
    kind: str
    text: str
    failed: int = 0

    def words(self) -> str:
        if not self.failed:
            return self.text
        return f"{self.failed} payment{'s' if self.failed > 1 else ''} failed: {self.text}"

    def short_words(self) -> str:
        return f"{self.failed} failed: {self.text}" if self.failed else self.text


class ScenarioProgress(Struct, frozen=True, kw_only=True):
    """A scenario's progress, shown in place of the demo's diagram and channels."""

    name: str
    claim: str
    duration_s: float
    marks: tuple[TimelineMark, ...] = ()
    standings: tuple[ExpectationStatus, ...] = ()
    crowds: dict[str, float] = {}  # light peers that are connected, by group


class ViewSnapshot(Struct, frozen=True, kw_only=True):
    seed: int
    now_s: float = 0.0  # since the start
    phase: str = "starting"
    paused: bool = False
    height: int = 0
    commits_per_s: float = 0.0
    frontends: tuple[FrontendState, ...] = ()
    processes: tuple[ProcessState, ...] = ()
    peers: tuple[PeerState, ...] = ()
    pulses: tuple[PaymentAnimation, ...] = ()
    payments: PaymentsState = PaymentsState()
    notes: tuple[EventLine, ...] = ()
    peer_address: str = ""  # NODE_ID@HOST:PORT for a peer of one's own
    chain_url: str = ""
    tor: TorState | None = None
    breach: BreachState | None = None
    progress: ScenarioProgress | None = None  # None: a demo
    page_url: str = ""  # of the node's web page


def scene_of(run: ScenarioRun, metrics: Mapping[str, float], rows: Mapping[str, str]) -> ViewSnapshot:
    """What the stage has sampled so far. `rows`: labels of the processes that are shown, by their names."""

    def last(name: str) -> float:
        return metrics.get(f"{name}.last", 0.0)

    def count(figure: str) -> int:
        return int(metrics.get(f"payments.{figure}", 0))

    def health(name: str) -> ProcessHealth:
        if run.phase == "starting":
            return ProcessHealth.UP if last(f"{name}.rss_mb") else ProcessHealth.STARTING
        may_be_killed = name in (BACKEND, *run.stage.frontends) and run.phase not in ("stopping", "done")
        return ProcessHealth.DOWN if may_be_killed and not run.stage.is_up(name) else ProcessHealth.UP

    rates = run.context and run.context.rates
    return ViewSnapshot(
        seed=run.stage.seed,
        now_s=run.now_s,
        phase=run.phase,
        height=int(last("chain.height")),
        commits_per_s=last("backend.commits_per_s"),
        frontends=tuple(
            FrontendState(
                name=name,
                health=health(name),
                sessions=int(last(f"{name}.sessions")),
                in_per_s=last(f"{name}.messages_in_per_s"),
                out_per_s=last(f"{name}.messages_out_per_s"),
            )
            for name in run.stage.frontends
        ),
        processes=tuple(
            ProcessState(
                name=label,
                health=health(name),
                cpu_share=last(f"{name}.cpu_share"),
                rss_mb=metrics.get(f"{name}.rss_mb.last"),
            )
            for name, label in rows.items()
        ),
        payments=PaymentsState(
            attempted=count("attempted"),
            settled=count("settled"),
            failed=count("failed") + count("unknown"),
            pending=rates.in_flight if rates else 0,
            dropped=count("shed"),
            per_s=tuple(rates.settled_per_s) if rates else (),
            p50_ms=1_000 * last("payments.p50_s"),
            p99_ms=1_000 * last("payments.p99_s"),
        ),
    )
