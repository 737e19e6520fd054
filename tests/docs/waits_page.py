"""The page on waits, from their table."""

from markup import page, table

from node.backend.api.wait_alarms import MAX_ALARMS
from node.waits.wait_table import MAX_BACKOFF, WaitKind, WaitLimit

HEAD = f"""
Every state in which a channel, payment, order, dial or sync waits for somebody else has a deadline, an action and an
alarm. `lnnode waits` lists what is waiting now, and `status` in `lnnode channels --json` has a channel's line.

- **Deadline:** when the node acts. A deadline marked * doubles with each reconnection, up to {MAX_BACKOFF} times its
  value, since a reconnection also interrupts the peer's other channels. Unless HTLCs need that reconnection, it also
  waits for an open with the same peer to end.
- **Alarm:** when `lnnode alarms` names the subject, `wait_overdue` is logged, and `lnnode_waits_overdue` counts it. It
  names {MAX_ALARMS} of each kind, and `lnnode waits --overdue` lists all. Where the action ends the wait, the alarm shows a
  fault of this node.

A wait keeps its age across reconnections. After a restart of the backend it counts from the start, unless it has a
stored height or deadline. Reconnections and alarms may come ten seconds late.

After a close has confirmed, [sweeps](../operate/force-closes.md) have deadlines and alarms of their own. So have
[bitcoind and the backend](../operate/monitoring.md).
"""
TITLES = {
    "channel": "Channels",
    "peer": "Connections",
    "payment": "Payments",
    "invoice": "Invoices",
    "forward": "Forwards",
    "order": "LSP orders",
    "graph": "Gossip",
    "chain": "The chain",
}


def waits() -> str:
    parts = []
    for subject in dict.fromkeys(wait.row.subject for wait in WaitKind):
        rows = (_row(wait) for wait in WaitKind if wait.row.subject == subject)
        parts += [
            f"## {TITLES[subject]}",
            table(("Wait", "Waiting for", "Deadline", "Action", "Alarm"), rows),
        ]
    return page("Waits", HEAD, *parts)


def _row(wait: WaitKind) -> tuple[str, ...]:
    row = wait.row
    alarm = f"after {row.alarm}" if isinstance(row.deadline, WaitLimit) else f"{row.alarm} after the deadline"
    alarm = "at once" if row.alarm == WaitLimit() else alarm
    deadline = f"{row.deadline}{' *' * row.backs_off}"
    return f"`{wait.label}`", row.awaited, deadline, row.action, alarm + ", urgent" * row.is_urgent
