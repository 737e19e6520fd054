"""The state of each watchtower, and the alarms for them."""

from collections.abc import Iterator

from node.backend.node import Node
from node.backend.towers.uploader import TowerUploader
from node.inputs.text import printable
from node.runtime.diagnosis.alarm import Alarm, Subject
from node.runtime.diagnosis.database import CANNOT_COMMIT

FAILING_S = 30.0  # a restart of the tower raises no alarm
LAGGING_S = 60.0


def tower_state(node: Node, tower: TowerUploader) -> tuple[str, str]:
    """As the API shows it, and why it fails."""
    if not tower.record.is_active:
        return "inactive", ""
    if failure := tower.failure or node.membership.tower_error(tower.record.member):
        return "failing", printable(failure)
    if tower.backlog and node.runtime.monotonic() - tower.caught_up_s >= LAGGING_S:
        return "lagging", ""
    return "ok" if tower.has_answered else "connecting", ""


class TowerFails(Alarm, subject=Subject.TOWERS, caused_by=CANNOT_COMMIT):
    """A watchtower is unreachable or refuses states, which queue up for it.

    Start or repair the [tower](watchtowers.md) before its backlog is full, or remove it.
    """


class TowerLags(Alarm, subject=Subject.TOWERS, caused_by=CANNOT_COMMIT):
    """A watchtower takes revoked states more slowly than they come.

    Check its disk and the connection, or use a nearer tower.
    """


class TowerMissedStates(Alarm, subject=Subject.TOWERS):
    """A watchtower lacks revoked states that cannot be sent again, so it cannot punish every breach.

    Rely on another tower for the open channels, or close them. `lnnode tower add` then clears the alarm.
    """


class TowerFeerateLow(Alarm, subject=Subject.TOWERS):
    """The towers' penalties pay less than confirming takes now.

    Raise `towers.feerate_per_kw`. States that are backed up keep their feerate.
    """


def tower_alarms(node: Node) -> Iterator[Alarm]:
    towers = [each for each in node.towers.by_key.values() if each.record.is_active]
    for tower in towers:
        record, (state, failure) = tower.record, tower_state(node, tower)
        name = f'the tower "{record.member}"' if record.member else f"the tower {record.key.hex()}"
        gone = (
            f"lnnode remove {record.member}" if record.member else f"lnnode tower remove {record.key.hex()}"
        )
        waiting = (
            f"{tower.backlog:,} revoked states wait for it, of at most {node.config.towers.max_backlog:,}"
        )
        is_brief = tower.failure and node.runtime.monotonic() - tower.working_s < FAILING_S
        if state == "failing" and not is_brief:
            yield TowerFails(
                f"{name} fails: {failure}; {waiting}", f"start or repair it, or run `{gone}`", urgent=False
            )
        elif tower.backlog and node.runtime.monotonic() - tower.caught_up_s >= LAGGING_S:
            yield TowerLags(
                f"{name} lags: {waiting}",
                "check its disk and the connection, or use a nearer tower",
                urgent=False,
            )
        if missed := record.missed - record.missed_accepted:
            yield TowerMissedStates(
                f"{name} has missed or lost {missed:,} revoked states, and cannot punish a breach with them",
                "they cannot be sent again. Rely on another tower for the open channels, or close them; "
                f"then `lnnode tower add {record.key.hex()}` clears this alarm",
                urgent=False,
            )
    if towers and node.chain.feerate_per_kw > (fixed := node.config.towers.feerate_per_kw):
        yield TowerFeerateLow(
            f"the towers' penalties pay {fixed:,} sat/kw, and confirming takes {node.chain.feerate_per_kw:,} now",
            "raise towers.feerate_per_kw with `lnnode config set`; states that are backed up keep their feerate",
            urgent=False,
        )
