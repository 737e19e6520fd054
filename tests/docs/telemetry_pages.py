"""The references of Prometheus metrics and log events."""

import ast
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import closing
from pathlib import Path

from markup import codes, page, sources, table

import node.runtime.log_messages
import tor.log_messages
from node.backend import metrics as backend_metrics
from node.config.model import FrontendConfig
from node.config.tower import TowerConfig
from node.frontend import metrics as frontend_metrics
from node.frontend.frontend import Frontend
from node.runtime import logs
from node.runtime.metrics import certificate_expiry, longest_pause
from node.tower.tower import Tower
from tor import status
from tor.config import BackendApiConfig, Config
from tor.following import RosterFollower
from tor.joining import MembershipClient
from tor.server import LntorServer

SUFFIXES = {"counter": "_total", "info": "_info"}
LEVELS = {"debug": "debug", "info": "info", "warning": "warning", "error": "error", "exception": "error"}
LOG_FORMAT = f"""
Each process writes one JSON object per line to stderr. `event` is a stable name that programs can match. `message` is
a sentence for people and may change; in `peer_in_arrears` it names the overdue BOLT 2 message instead.

`lnnode` and `lnd-api` limit each info and warning event to {logs.LINES_PER_S:g} lines per second after a burst of
{logs.LINES_BURST:g}. The field `left_out` counts the lines that were dropped. Errors are never dropped.
"""


def metrics(backend) -> str:
    frontend = Frontend(backend.runtime, FrontendConfig(), "f1", "0")
    keeper = LntorServer(Config(backend=BackendApiConfig(api="unix:/api.sock")), Path())
    keeper.follower = RosterFollower(MembershipClient(Path()), keeper.config.service)
    backend_rows = _declared(Path(backend_metrics.__file__)) | _rows(backend_metrics.gather(backend))
    with_tls = _rows([certificate_expiry(0), longest_pause(0)])
    backend_rows |= with_tls
    head = ("Metric", "Type", "Labels", "Description")
    return page(
        "Prometheus metrics",
        "`lnnode` serves `/metrics` on the address `admin`, together with the standard `process_*` and `python_info`\n"
        "metrics. `lntor` serves it on `admin.metrics`. [Monitoring](../operate/monitoring.md) covers the alerts.",
        *("## Backend", table(head, sorted(backend_rows.values()))),
        *("## Frontend", table(head, sorted((_rows(frontend_metrics.gather(frontend)) | with_tls).values()))),
        *("## Tower", table(head, sorted(_tower_rows(backend.runtime).values()))),
        *("## lntor", table(head, sorted(_rows(status.LntorMetrics(keeper).collect()).values()))),
    )


def _tower_rows(runtime) -> dict[str, tuple[str, ...]]:
    with tempfile.TemporaryDirectory() as directory:
        tower = Tower(runtime, TowerConfig(tower_dir=directory), None)
        with closing(tower.store):
            return _rows(tower.metrics())


def _rows(families: Iterable) -> dict[str, tuple[str, ...]]:
    return {each.name: _row(each.name, each.type, each._labelnames, each.documentation) for each in families}


def _row(name: str, kind: str, labels: Iterable[str], about: str) -> tuple[str, ...]:
    return f"`{name}{SUFFIXES.get(kind, '')}`", kind, codes(labels), about


def _declared(source: Path) -> dict[str, tuple[str, ...]]:
    """Plain gauges and counters as the source names them: a backend on SQLite does not show those of PostgreSQL."""
    found = {}
    for each in ast.walk(ast.parse(source.read_text())):
        match each:
            case ast.Call(
                ast.Name("gauge" | "counter" as kind), [ast.Constant(name), ast.Constant(about), _]
            ):
                found[name] = _row(name, kind, (), about)
    return found


def log_events() -> str:
    return page(
        "Log events",
        LOG_FORMAT,
        *("## lnnode and lnd-api", _events(node.runtime.log_messages, "node", "lndapi")),
        *("## lntor", _events(tor.log_messages, "tor")),
    )


def _events(texts, *packages: str) -> str:
    levels, fields = defaultdict(set), defaultdict(set)
    for path in sources(*packages):
        for name, level, given in _logged(ast.parse(path.read_text())):
            levels[name] |= {level}
            fields[name] |= set(given) - {None, "exc_info"}
    missing, unused = sorted(set(levels) - set(texts.MESSAGES)), sorted(set(texts.MESSAGES) - set(levels))
    assert not missing, f"add a message for the log events {missing} to {texts.__name__}"
    assert not unused, f"nothing logs {unused} any more; released events keep their names ({texts.__name__})"
    rows = (
        (f"`{name}`", ", ".join(sorted(levels[name])), codes(sorted(fields[name])), texts.MESSAGES[name])
        for name in sorted(levels)
    )
    return table(("Event", "Level", "Fields", "Message"), rows)


def _logged(tree: ast.Module) -> Iterator[tuple[str, str, list[str | None]]]:
    """Event, level and fields of `log.info("event", ...)`, and of lntor's effect `Note("info", "event", {...})`."""
    for each in ast.walk(tree):
        match each:
            case ast.Call(ast.Attribute(_, method), [event], keywords) if method in LEVELS:
                yield from ((name, LEVELS[method], [k.arg for k in keywords]) for name in _texts(event))
            case ast.Call(ast.Name("LogEffect"), [ast.Constant(level), event, facts]):
                given = [key.value for key in getattr(facts, "keys", ()) if key]
                yield from ((name, level, given) for name in _texts(event))
            case ast.Tuple([ast.Constant("info" | "warning" as level), ast.Constant(str(name))]):
                yield name, level, []


def _texts(expression: ast.expr) -> list[str]:
    if isinstance(expression, ast.IfExp):
        return _texts(expression.body) + _texts(expression.orelse)
    return [expression.value] if isinstance(expression, ast.Constant) else []
