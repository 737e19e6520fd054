"""LSPS2 (bLIP 52): the quote for a just-in-time (JIT) channel, its fee, and how that is withheld from a payment."""

import hmac
from collections.abc import Sequence
from typing import Annotated

from msgspec import Meta, Struct, msgpack
from msgspec.structs import astuple, replace

from node.crypto.hashes import hmac_sha256
from node.payment.lsps.rpc import Amount, LspsErrorCode, LspsRefused, Token, time_of

SHARE_TOLERANCE_MSAT = 1_000  # for rounding, and for a part of about the usual htlc_minimum_msat

U32 = Annotated[int, Meta(ge=0, le=0xFFFF_FFFF)]


class OpeningFeeParams(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """`opening_fee_params`. The client keeps it, and `promise` proves that it is ours."""

    min_fee_msat: Amount
    proportional: U32
    valid_until: str
    min_lifetime: U32
    max_client_to_self_delay: U32
    min_payment_size_msat: Amount
    max_payment_size_msat: Amount
    promise: Annotated[str, Meta(max_length=512)] = ""

    def fee_msat(self, payment_msat: int) -> int:
        return opening_fee_msat(payment_msat, int(self.min_fee_msat), self.proportional)


class Lsps2GetInfoRequest(Struct, frozen=True):
    token: Token | None = None


class OpeningFeeParamsMenu(Struct, frozen=True):
    opening_fee_params_menu: list[OpeningFeeParams]


class Lsps2BuyRequest(Struct, frozen=True):
    opening_fee_params: OpeningFeeParams
    payment_size_msat: Amount | None = None


class Lsps2BuyResponse(Struct, frozen=True):
    jit_channel_scid: str
    lsp_cltv_expiry_delta: Annotated[int, Meta(ge=0, le=0xFFFF)]
    client_trusts_lsp: bool = False


def opening_fee_msat(amount_msat: int, min_fee_msat: int, ppm: int) -> int:
    return max(min_fee_msat, (amount_msat * ppm + 999_999) // 1_000_000)  # blip52.fee.formula


def with_promise(quote: OpeningFeeParams, key: bytes, client: bytes) -> OpeningFeeParams:
    """Add the MAC, bound to one client. It covers the time's value, since LDK reformats its text."""
    fields = astuple(replace(quote, promise="", valid_until=""))
    mac = hmac_sha256(key, msgpack.encode((client, time_of(quote.valid_until), fields)))
    return replace(quote, promise=mac.hex())


def check_quote(quote: OpeningFeeParams, key: bytes, client: bytes, now_s: float) -> float:
    """Until when it is valid. Raises LspsRefused."""
    until_s = time_of(quote.valid_until)
    is_ours = hmac.compare_digest(with_promise(quote, key, client).promise.encode(), quote.promise.encode())
    if until_s is None or not is_ours:
        raise LspsRefused(
            LspsErrorCode.INVALID_OPENING_FEE_PARAMS, "promise: does not match; copy a quote unchanged"
        )
    if until_s <= now_s:
        raise LspsRefused(
            LspsErrorCode.INVALID_OPENING_FEE_PARAMS, "valid_until: has passed; ask for a new quote"
        )
    return until_s


def size_refusal(quote: OpeningFeeParams, payment_msat: int) -> LspsRefused | None:
    if payment_msat > int(quote.max_payment_size_msat):
        text = f"payment_size_msat: {payment_msat} is above {quote.max_payment_size_msat}"
        return LspsRefused(LspsErrorCode.PAYMENT_SIZE_TOO_LARGE, text)
    least_msat = max(int(quote.min_payment_size_msat), quote.fee_msat(payment_msat) + 1)
    if payment_msat < least_msat:
        return LspsRefused(
            LspsErrorCode.PAYMENT_SIZE_TOO_SMALL, f"payment_size_msat: {payment_msat} is below {least_msat}"
        )
    return None


def is_fair_share(share_msat: int, part_msat: int, fee_msat: int, payment_msat: int) -> bool:
    """Whether a part bears enough of the fee, since a client that pays itself can claim that part alone.

    Half of its proportion is enough: a payer may send twice the amount.
    """
    return 2 * (share_msat + SHARE_TOLERANCE_MSAT) * payment_msat >= fee_msat * part_msat


def withhold(amounts_msat: Sequence[int], fee_msat: int, minimum_msat: int) -> list[int] | None:
    """What to take of each part, so that each keeps `minimum_msat`; None where they cannot bear it.

    In proportion: a client that claims only some parts pays for as much as it takes.
    """
    rooms = [amount_msat - minimum_msat for amount_msat in amounts_msat]  # blip52.forward.minimum
    room_msat = sum(rooms)
    if min(rooms) < 0 or room_msat < fee_msat:
        return None
    shares = []
    for each_msat in rooms:
        shares.append(fee_msat * each_msat // room_msat if room_msat else 0)
        fee_msat, room_msat = fee_msat - shares[-1], room_msat - each_msat
    return shares
