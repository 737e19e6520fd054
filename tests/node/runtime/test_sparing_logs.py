"""Whatever strangers cause, the log grows slowly; what an operator must know is always there."""

import json

import structlog

from node.config.model import LogConfig
from node.runtime import logs


def test_an_event_without_end_is_told_now_and_then(capsys) -> None:
    with logs.for_a_while(LogConfig()):
        log = structlog.get_logger()
        for number in range(5_000):
            log.warning("peer_warning", number=number)
        log.error("force_closed")
        for _ in range(300):
            log.error("force_closed")
    lines = [json.loads(line) for line in capsys.readouterr().err.splitlines()]
    told = [line["event"] for line in lines]
    assert logs.LINES_BURST <= told.count("peer_warning") < 2 * logs.LINES_BURST
    assert told.count("force_closed") == 301


def test_hashes_are_logged_in_hex(capsys) -> None:
    with logs.for_a_while(LogConfig(level="debug")):
        structlog.get_logger().debug("forwarded", payment_hash=b"\xab" * 32)
    assert json.loads(capsys.readouterr().err)["payment_hash"] == "ab" * 32


def test_a_line_has_a_plain_message_unless_the_caller_gave_one(capsys) -> None:
    with logs.for_a_while(LogConfig()):
        structlog.get_logger().error("cheated")
        structlog.get_logger().warning("peer_in_arrears", message="revoke_and_ack")
    breach, late = map(json.loads, capsys.readouterr().err.splitlines())
    assert (breach["event"], breach["message"].split(":")[0]) == ("cheated", "Breach detected")
    assert late["message"] == "revoke_and_ack"
