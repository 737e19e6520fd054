"""An independent BOLT 3 checker: rebuilds a commitment transaction, and verifies its signatures."""

from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache

from msgspec import Struct

from node.crypto.hashes import hash160, hash256, ripemd160, sha256
from node.crypto.keys import add_points, tweak_add_point, tweak_mul_point, verify

IF, NOTIF, ELSE, ENDIF = b"\x63", b"\x64", b"\x67", b"\x68"
DROP, IFDUP, DUP, SWAP, SIZE = b"\x75", b"\x73", b"\x76", b"\x7c", b"\x82"
EQUAL, EQUALVERIFY, HASH160 = b"\x87", b"\x88", b"\xa9"
CHECKSIG, CHECKSIGVERIFY, CHECKMULTISIG = b"\xac", b"\xad", b"\xae"
CLTV, CSV = b"\xb1", b"\xb2"
ONE, TWO, SIXTEEN = b"\x51", b"\x52", b"\x60"
ALL, SINGLE_ANYONECANPAY = 1, 0x83

ANCHOR_SAT = 330
SHARED_ANCHOR, MAX_SHARED_ANCHOR_SAT, MAX_ZERO_FEE_HTLCS = ONE + b"\x02\x4e\x73", 240, 114
HTLC_WEIGHT = 172
MAX_POINTS = 4_096  # derived and remembered: some keys of a commitment return in each
TIMEOUT_WEIGHT, SUCCESS_WEIGHT = 663, 703  # of HTLC transactions without anchors


class SideParams(Struct, frozen=True):
    """One side's parameters and basepoints, from open_channel or accept_channel."""

    dust_limit_sat: int
    reserve_sat: int  # that it asks of the other side
    htlc_minimum_msat: int
    max_in_flight_msat: int
    max_htlcs: int
    to_self_delay: int  # that it asks of the other side
    funding: bytes
    revocation: bytes
    payment: bytes
    delayed: bytes
    htlc: bytes


class StaticChannelParams(Struct, frozen=True):
    """The parameters that are fixed for the life of a channel."""

    has_anchors: bool
    funding_txid: bytes
    funding_index: int
    funding_sat: int
    opener: SideParams
    accepter: SideParams
    is_zero_fee: bool = False  # its feerate is 0, and its scripts are those without anchors

    @property
    def version(self) -> bytes:
        return (3 if self.is_zero_fee else 2).to_bytes(4, "little")


class CommittedHtlc(Struct, frozen=True):
    """An HTLC in a commitment; `offered` by its holder."""

    offered: bool
    amount_msat: int
    payment_hash: bytes
    cltv_expiry: int


class CommitmentSpec(Struct, frozen=True):
    """The balances, HTLCs and feerate of one commitment."""

    number: int
    point: bytes  # per_commitment_point
    feerate_per_kw: int
    holder_msat: int
    other_msat: int
    htlcs: tuple[CommittedHtlc, ...]


Output = tuple[
    int, bytes, int, CommittedHtlc | None, bytes
]  # sat, script, expiry for the order, its HTLC, witness script


def signature_error(
    params: StaticChannelParams,
    state: CommitmentSpec,
    signature: bytes,
    htlc_signatures: Sequence[bytes],
    *,
    of_opener: bool,
) -> str:
    """What is wrong with the signatures for this commitment, if anything."""
    holder, other = (params.opener, params.accepter) if of_opener else (params.accepter, params.opener)
    outputs = _outputs(params, state, holder, other, of_opener=of_opener)
    sequence, locktime = _number(params, state.number)
    outpoint = params.funding_txid + params.funding_index.to_bytes(4, "little")
    paid = _serialized(outputs)
    funding = funding_script(holder.funding, other.funding)
    digest = _digest(params, outpoint, sequence, funding, params.funding_sat, paid, locktime, ALL)
    if not verify(other.funding, digest, signature):
        return f"its signature is not that of commitment {state.number} as BOLT 3 has it"
    pending = [(place, output) for place, output in enumerate(outputs) if output[3] is not None]
    if len(pending) != len(htlc_signatures):
        return f"{len(htlc_signatures)} HTLC signatures, and {len(pending)} HTLCs have outputs"
    raw = params.version + b"\1" + outpoint + b"\0" + sequence.to_bytes(4, "little")
    txid = hash256(raw + _size(len(outputs)) + paid + locktime.to_bytes(4, "little"))
    key = _derived(other.htlc, state.point)
    for (place, output), htlc_signature in zip(pending, htlc_signatures, strict=True):
        if not verify(key, _htlc_digest(params, state, holder, other, txid, place, output), htlc_signature):
            return f"an HTLC of {output[0]} sat has a wrong signature"
    return ""


def _outputs(
    params: StaticChannelParams,
    state: CommitmentSpec,
    holder: SideParams,
    other: SideParams,
    *,
    of_opener: bool,
) -> list[Output]:
    """BOLT 3, commitment transaction construction, and its order."""
    outputs = [
        (htlc.amount_msat // 1_000, _p2wsh(script), htlc.cltv_expiry, htlc, script)
        for htlc in state.htlcs
        if htlc.amount_msat // 1_000 >= holder.dust_limit_sat + _htlc_fee_sat(params, state, htlc)
        for script in (_htlc(params, state, holder, other, htlc),)
    ]
    weight = (1_124 if params.has_anchors else 724) + HTLC_WEIGHT * len(outputs)
    cost_sat = state.feerate_per_kw * weight // 1_000 + (2 * ANCHOR_SAT if params.has_anchors else 0)
    holder_sat = state.holder_msat // 1_000 - (cost_sat if of_opener else 0)
    other_sat = state.other_msat // 1_000 - (0 if of_opener else cost_sat)
    has_holder, has_other = (sat >= max(1, holder.dust_limit_sat) for sat in (holder_sat, other_sat))
    found: list[tuple[int, bytes]] = []
    if has_holder:
        found.append((holder_sat, _p2wsh(_delayed(state, holder, other))))
    if has_other:
        found.append((other_sat, _to_other(params, other)))
    if params.has_anchors:
        has_htlcs = bool(outputs)
        found += [(ANCHOR_SAT, _anchor(holder))] if has_holder or has_htlcs else []
        found += [(ANCHOR_SAT, _anchor(other))] if has_other or has_htlcs else []
    if params.is_zero_fee:
        left_sat = params.funding_sat - sum(each[0] for each in outputs) - sum(sat for sat, _ in found)
        found.append((min(left_sat, MAX_SHARED_ANCHOR_SAT), SHARED_ANCHOR))
    every = [*outputs, *((sat, script, 0, None, b"") for sat, script in found)]
    return sorted(every, key=lambda output: output[:3])


def _htlc_fee_sat(params: StaticChannelParams, state: CommitmentSpec, htlc: CommittedHtlc) -> int:
    """The fee of the HTLC transaction. With anchors it is 0, and the broadcaster adds the fee."""
    weight = TIMEOUT_WEIGHT if htlc.offered else SUCCESS_WEIGHT
    return 0 if params.has_anchors else state.feerate_per_kw * weight // 1_000


def _htlc_digest(
    params: StaticChannelParams,
    state: CommitmentSpec,
    holder: SideParams,
    other: SideParams,
    txid: bytes,
    place: int,
    output: Output,
) -> bytes:
    """BOLT 3, HTLC-timeout and HTLC-success transactions."""
    sat, _, _, htlc, script = output
    assert htlc is not None, "the others have no second transaction"
    paid_sat = sat - _htlc_fee_sat(params, state, htlc)
    paid = _paid(paid_sat, _p2wsh(_delayed(state, holder, other)))
    kind = SINGLE_ANYONECANPAY if params.has_anchors or params.is_zero_fee else ALL
    outpoint = txid + place.to_bytes(4, "little")
    locktime = htlc.cltv_expiry if htlc.offered else 0
    return _digest(params, outpoint, int(params.has_anchors), script, sat, paid, locktime, kind)


def _number(params: StaticChannelParams, number: int) -> tuple[int, int]:
    """The (sequence, locktime) that encode the obscured commitment number."""
    factor = int.from_bytes(sha256(params.opener.payment + params.accepter.payment)[-6:], "big")
    hidden = number ^ factor
    return 0x80 << 24 | hidden >> 24, 0x20 << 24 | hidden & 0xFFFFFF


def _digest(
    params: StaticChannelParams,
    outpoint: bytes,
    sequence: int,
    script: bytes,
    sat: int,
    paid: bytes,
    locktime: int,
    kind: int,
) -> bytes:
    """BIP 143, of a transaction with one input."""
    spends, sequences = hash256(outpoint), hash256(sequence.to_bytes(4, "little"))
    if kind != ALL:
        spends = sequences = bytes(32)
    signed = (
        params.version,
        *(spends, sequences, outpoint, _size(len(script)), script, sat.to_bytes(8, "little")),
        *(sequence.to_bytes(4, "little"), hash256(paid), locktime.to_bytes(4, "little")),
        kind.to_bytes(4, "little"),
    )
    return hash256(b"".join(signed))


# scripts


def funding_script(one: bytes, other: bytes) -> bytes:
    return TWO + _push(min(one, other)) + _push(max(one, other)) + TWO + CHECKMULTISIG


def _delayed(state: CommitmentSpec, holder: SideParams, other: SideParams) -> bytes:
    """The `to_local` script: to the holder after `to_self_delay`, or at once with the revocation key."""
    revocation = _revocation(other.revocation, state.point)
    delayed = _derived(holder.delayed, state.point)
    waits = _numbered(other.to_self_delay) + CSV + DROP
    return IF + _push(revocation) + ELSE + waits + _push(delayed) + ENDIF + CHECKSIG


def _to_other(params: StaticChannelParams, other: SideParams) -> bytes:
    if not params.has_anchors:
        return b"\0\x14" + hash160(other.payment)
    return _p2wsh(_push(other.payment) + CHECKSIGVERIFY + ONE + CSV)


def _anchor(party: SideParams) -> bytes:
    return _p2wsh(_push(party.funding) + CHECKSIG + IFDUP + NOTIF + SIXTEEN + CSV + ENDIF)


def _htlc(
    params: StaticChannelParams,
    state: CommitmentSpec,
    holder: SideParams,
    other: SideParams,
    htlc: CommittedHtlc,
) -> bytes:
    revoked = _push(hash160(_revocation(other.revocation, state.point)))
    theirs, ours = _push(_derived(other.htlc, state.point)), _push(_derived(holder.htlc, state.point))
    by_preimage = HASH160 + _push(ripemd160(htlc.payment_hash)) + EQUALVERIFY
    both = TWO + SWAP + ours + TWO + CHECKMULTISIG
    if htlc.offered:
        ways = NOTIF + DROP + both + ELSE + by_preimage + CHECKSIG + ENDIF
    else:
        late = DROP + _numbered(htlc.cltv_expiry) + CLTV + DROP + CHECKSIG
        ways = IF + by_preimage + both + ELSE + late + ENDIF
    start = (
        DUP + HASH160 + revoked + EQUAL + IF + CHECKSIG + ELSE + theirs + SWAP + SIZE + b"\x01\x20" + EQUAL
    )
    return start + ways + (ONE + CSV + DROP if params.has_anchors else b"") + ENDIF


def _p2wsh(script: bytes) -> bytes:
    return b"\0\x20" + sha256(script)


def _push(data: bytes) -> bytes:
    return bytes((len(data),)) + data


def _numbered(value: int) -> bytes:
    """A number that is not negative, in the minimal script encoding."""
    if value <= 16:
        return bytes((0x50 + value if value else 0,))
    return _push(value.to_bytes(value.bit_length() // 8 + 1, "little"))


def _serialized(outputs: Iterable[Output]) -> bytes:
    return b"".join(_pays(outputs))


def _pays(outputs: Iterable[Output]) -> Iterator[bytes]:
    for sat, script, *_ in outputs:
        yield _paid(sat, script)


def _paid(sat: int, script: bytes) -> bytes:
    return sat.to_bytes(8, "little") + _push(script)


def _size(count: int) -> bytes:
    return bytes((count,)) if count < 0xFD else b"\xfd" + count.to_bytes(2, "little")


# keys


@lru_cache(maxsize=MAX_POINTS)
def _derived(basepoint: bytes, point: bytes) -> bytes:
    return tweak_add_point(basepoint, sha256(point + basepoint))


@lru_cache(maxsize=MAX_POINTS)
def _revocation(basepoint: bytes, point: bytes) -> bytes:
    ours = tweak_mul_point(basepoint, sha256(basepoint + point))
    return add_points(ours, tweak_mul_point(point, sha256(point + basepoint)))
