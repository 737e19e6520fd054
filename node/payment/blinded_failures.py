"""Analyzes a failed payment part over a blinded path, inside which all failures look alike."""

from node.crypto.failures import unwrap_failure
from node.payment import failure_analysis
from node.payment.failure_analysis import FailureAnalysis, LiquidityObservation, OnionFailure
from node.payment.route import Route
from node.wire.bolt4 import FAILURES, InvalidOnionBlinding


def analyze_return_packet(
    route: Route, source: bytes, shared_secrets: tuple[bytes, ...], packet: bytes
) -> FailureAnalysis:
    """Analyze the failure. The path may only have lacked liquidity or a slot, so it is retried with less, and later."""
    public = route[:-1]
    found = unwrap_failure(shared_secrets, packet)
    if found is None or found[0] < len(public) - 1:
        return failure_analysis.analyze_return_packet(route, source, shared_secrets[: len(public)], packet)
    code = int.from_bytes(found[1][:2], "big")
    if len(shared_secrets) == len(public) and code != InvalidOnionBlinding.number:
        return failure_analysis.analyze_return_packet(
            public, source, shared_secrets, packet
        )  # the introduction node is the payee
    *before, path = failure_analysis.channels_of(route, source)
    passed = (
        LiquidityObservation(each, hop.amount_msat, succeeded=True)
        for each, hop in zip(before, public, strict=True)
    )
    name = FAILURES[code].name if code in FAILURES else "unknown"
    return FailureAnalysis(
        reason=f"blinded path from {public[-1].node_id.hex()}: {name}",
        suspect=path,
        observations=(*passed, LiquidityObservation(path, route[-1].amount_msat, succeeded=False)),
        onion_failure=OnionFailure(name, len(public)),
        message=found[1],
        may_pass=True,
    )
