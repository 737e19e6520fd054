"""A payment as the node's API shows it."""

from node.backend.api.handlers.attempts import payment_details
from node.crypto.hashes import sha256
from node.payment import send

PREIMAGE = b"\7" * 32
HASH = sha256(PREIMAGE)

OURS, ANOTHER = 20, 10  # indexes


def view(status, index=OURS, number=100, **changes):
    limits = {"max_fee_msat": 0, "max_parts": 1, "deadline_s": 9.0, "final_expiry_delta": 40}
    payment = send.OutgoingPayment(
        payment_hash=HASH,
        source=b"\3" * 33,
        destination=b"\2" * 33,
        amount_msat=5_000,
        phase=send.OutgoingPhase(status),
        preimage=PREIMAGE if status == "settled" else None,
        index=index,
        **limits,
    )
    return payment_details(payment, number) | changes
