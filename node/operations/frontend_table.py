"""The frontends of a cluster as a table."""

from rich.text import Text

from node.inputs.text import printable
from node.operations.terminal_tables import ResponsiveTable
from node.schema.cluster import ClusterInfo, FrontendDetails

COLUMNS = ("frontend", "state", "sessions", "in", "out", "version", "delay", "queue", "graph", "heard")
STYLES = {"serving": "green", "syncing": "yellow", "draining": "yellow", "drained": "cyan"}


def frontends(view: ClusterInfo) -> ResponsiveTable:
    """One line each; a version that is not the backend's stands out."""
    here = sorted(view["frontends"], key=lambda each: str(each["id"]))
    absent_rows = [(each["id"], Text("away", "yellow"), f"{each['held']} held") for each in view["away"]]
    return ResponsiveTable(
        COLUMNS, [*(_row(each, view["backend"]["version"]) for each in here), *absent_rows]
    )


def _row(each: FrontendDetails, backend_version: str) -> tuple[str | Text, ...]:
    state, version, behind = each["state"], each["version"], each["graph_behind"]
    return (
        each["id"],
        Text(state, STYLES[state]),
        str(each["sessions"]),
        _size(each["bytes_in"]),
        _size(each["bytes_out"]),
        Text(printable(version), "" if version == backend_version else "yellow"),
        f"{each['delay_ms']:.1f} ms",
        _size(each["queue_bytes"]),
        "current" if behind <= 0 else f"{behind} behind for {each['graph_age_s']:.0f} s",
        f"{each['silent_s']:.1f} s ago",
    )


def _size(count: float) -> str:
    for unit in ("B", "kB", "MB", "GB"):
        if count < 1_000:
            return f"{count:.0f} {unit}"
        count /= 1_000
    return f"{count:.1f} TB"
