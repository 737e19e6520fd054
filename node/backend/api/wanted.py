"""What a caller asks of a new channel, and of the transaction that funds a channel or a withdrawal."""

from typing import Annotated

from msgspec import Meta, Struct

from node.backend.api import given
from node.backend.channels.batch import Purse
from node.backend.channels.openings import Choices
from node.channel.open_checks import MAX_ACCEPTED_HTLCS, MIN_DUST_LIMIT_SAT
from node.errors import Invalid
from node.payment.terms import MAX_FEE, Setting

MAX_SAT = 21_000_000 * 100_000_000
MAX_MSAT = MAX_SAT * 1_000
MAX_DELAY_BLOCKS = 2_016  # peers refuse more
MAX_NOTE = 500  # characters of a memo or a label
MAX_CONFIRMATIONS = 9_999_999  # bitcoind's bound
LND_MIN_FORWARD_MSAT = 1_000


class Options(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """For one channel, instead of what is configured."""

    htlc_minimum_msat: Annotated[int, Meta(ge=0, le=MAX_MSAT)] | None = None
    max_htlc_value_in_flight_msat: Annotated[int, Meta(ge=1, le=(1 << 63) - 1)] | None = None
    max_accepted_htlcs: Annotated[int, Meta(ge=1, le=MAX_ACCEPTED_HTLCS)] | None = None
    to_self_delay: Annotated[int, Meta(ge=1, le=MAX_DELAY_BLOCKS)] | None = None
    reserve_sat: Annotated[int, Meta(ge=MIN_DUST_LIMIT_SAT, le=MAX_SAT)] | None = None
    max_to_self_delay: Annotated[int, Meta(ge=1, le=MAX_DELAY_BLOCKS)] | None = None
    close_address: str = ""
    base_msat: Annotated[int, Meta(ge=0, le=MAX_FEE)] | None = None
    ppm: Annotated[int, Meta(ge=0, le=MAX_FEE)] | None = None
    memo: Annotated[str, Meta(max_length=MAX_NOTE)] = ""
    lnd_defaults: bool = False

    def choices(self, close_script: bytes, *inherited: Setting) -> Choices:
        """`inherited`: the routing policies set for its peer and for the node."""
        is_unset = all(each.htlc_minimum_msat is None for each in inherited)
        least_msat = LND_MIN_FORWARD_MSAT if self.lnd_defaults and is_unset else None
        return Choices(
            htlc_minimum_msat=self.htlc_minimum_msat,
            max_htlc_value_in_flight_msat=self.max_htlc_value_in_flight_msat,
            max_accepted_htlcs=self.max_accepted_htlcs,
            to_self_delay=self.to_self_delay,
            reserve_sat=self.reserve_sat,
            max_to_self_delay=self.max_to_self_delay,
            close_script=close_script,
            fees=Setting(base_msat=self.base_msat, ppm=self.ppm, htlc_minimum_msat=least_msat),
            memo=self.memo,
            lnd_defaults=self.lnd_defaults,
        )


class Wanted(Struct, frozen=True, forbid_unknown_fields=True):
    """A channel of several."""

    node_id: str
    funding_sat: Annotated[int, Meta(ge=0, le=MAX_SAT)]
    push_msat: Annotated[int, Meta(ge=0, le=MAX_MSAT)] = 0
    announce: bool = True
    channel_type: str | None = None
    scid_alias: bool = False
    options: Options | None = None
    zero_conf: bool = False

    @property
    def identity(self) -> dict[str, object]:
        """What an idempotency key stands for. Its digest is stored, so these fields stay as they are."""
        return {name: getattr(self, name) for name in ("node_id", "funding_sat", "push_msat", "announce")}


def purse_of(feerate_per_kw: int | None, coins: list[str] | None, min_confirmations: int) -> Purse:
    if min_confirmations > MAX_CONFIRMATIONS:
        raise Invalid(f"min_confirmations: {min_confirmations} is out of range; use 0 to {MAX_CONFIRMATIONS}")
    rate = None if feerate_per_kw is None else given.feerate(feerate_per_kw)
    return Purse(given.coins(coins or ()), rate, min_confirmations)


def checked_label(label: str) -> str:
    if len(label) > MAX_NOTE:
        raise Invalid(f"label: has {len(label)} characters; use at most {MAX_NOTE}")
    if "\0" in label:  # PostgreSQL cannot store it
        raise Invalid("label: contains a NUL character; remove it")
    return label
