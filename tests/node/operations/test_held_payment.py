"""What `lnnode pay` says when the node gives no outcome."""

import pytest

from node.access.command_client import CommandClient
from node.errors import ErrorCode, Refused
from node.operations.daily import pay

INVOICE = {"amount_msat": 1_000, "description": "", "node_id": "02", "payment_hash": "ab"}


@pytest.mark.parametrize(
    ("code", "status", "says"),
    [
        (ErrorCode.OUTCOME_UNKNOWN, "running", "payment ab is under way"),
        (ErrorCode.PAYMENT_IN_FLIGHT, "running", "payment ab is under way"),
        (ErrorCode.OUTCOME_UNKNOWN, "failed", "the node's words"),
    ],
)
def test_only_a_running_payment_is_said_to_be_under_way(code, status, says):
    def node(name, **_):
        if name == "pay":
            raise Refused("the node's words", error_code=code)
        return {"decode": INVOICE, "payment": {"status": status}}[name]

    with pytest.raises(Refused, match=says):
        pay(CommandClient(node), "lnbcrt1", yes=True)
