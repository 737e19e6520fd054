"""Link heartbeats: each side sends one per second, and closes a link that stays silent.

A lost connection must be noticed within 5 s: at the first heartbeat after `SessionSettings.beat_timeout_s`.
Heartbeats never wait for slow work (disk, database, bitcoind, handshakes), which runs in threads. A side that
was itself stalled by its host must not mistake that for the other side's silence.
"""

BEAT_INTERVAL_S = 1.0
STANDBY_TIMEOUT_S = 4.0  # of a link to a standby


def stalled_s(beat_s: float, now_s: float) -> float:
    """How long this process was stalled since its last heartbeat. Silence in that time is not the peer's."""
    return max(0.0, now_s - beat_s - 2 * BEAT_INTERVAL_S)
