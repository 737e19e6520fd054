"""A payment over three hops, and the failures that come back."""

from msgspec import msgpack

from node.crypto import keys
from node.crypto.failures import build_failure, wrap_failure
from node.crypto.hashes import sha256
from node.payment.route import PathHop
from node.payment.send import (
    OutgoingPayment,
    PartFailed,
    ReturnPacket,
    RoutesFound,
    step,
)
from node.wire import bolt4

US, BOB, CAROL, DAVE = (keys.public_key(bytes((n,)) * 32) for n in range(1, 5))
PREIMAGE = b"\x07" * 32
PAYMENT = OutgoingPayment(
    payment_hash=sha256(PREIMAGE),
    source=US,
    destination=DAVE,
    amount_msat=1_000,
    max_fee_msat=50,
    max_parts=4,
    deadline_s=100.0,
    final_expiry_delta=40,
    payment_secret=b"\x08" * 32,
)


def path(amount=1_000, first=1):
    """us -first- bob -2- carol -3- dave"""
    return (
        PathHop(BOB, first, amount + 20, 120),
        PathHop(CAROL, 2, amount + 10, 80),
        PathHop(DAVE, 3, amount, 40),
    )


def found(*routes, now_s=1.0, entropy=b"\x55" * 32):
    return RoutesFound(routes=routes, height=500, entropy=entropy, now_s=now_s)


def run(payment, *events):
    effects = []
    for event in events:
        payment, effects = step(msgpack.decode(msgpack.encode(payment), type=OutgoingPayment), event)
    return payment, effects


def packet(payment, part_id, index, failure):
    """A failure of hop `index`, wrapped on its way back."""
    secrets = next(part.shared_secrets for part in payment.parts if part.part_id == part_id)
    message = failure if isinstance(failure, bytes) else bolt4.encode_failure(failure)
    reason = build_failure(secrets[index], message)
    for secret in reversed(secrets[:index]):
        reason = wrap_failure(secret, reason)
    return ReturnPacket(reason)


def fails(payment, failure, part_id=0, now_s=2.0):
    """The payment after a part's failure: a LocalRefusal and the like, or (index, failure)."""
    if isinstance(failure, tuple):
        failure = packet(payment, part_id, *failure)
    return run(payment, PartFailed(part_id, failure, now_s))
