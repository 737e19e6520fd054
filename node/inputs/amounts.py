"""Parses amounts: `1,000,000`, `21sat`, `1500 msat`, `0.01btc`, `250k`, `1.5M`."""

import re
from fractions import Fraction
from typing import Literal

from node.errors import Invalid
from node.inputs.text import quoted

Unit = Literal["sat", "msat", "btc"]

MSAT_PER = {"msat": 1, "sat": 1_000, "btc": 100_000_000_000}
MAX_MSAT = 21_000_000 * MSAT_PER["btc"]
MAX_CHARACTERS = 40
FORMS = "write it as 50000, 50,000, 50k, 1.5M, 1500msat or 0.01btc"

_MULTIPLIERS = {"": 1, "k": 1_000, "K": 1_000, "M": 1_000_000}
_AMOUNT = re.compile(
    r"(?P<number>[0-9.,](?:[0-9.,_' ]*[0-9])?) ?(?P<multiplier>[kKmM]??) ?(?P<unit>(?i:m?sat(?:oshi)?s?|btc))?",
    re.ASCII,
)
_PLAIN = re.compile(r"[0-9]+|[0-9]*\.[0-9]+")
_GROUPED = re.compile(r"[1-9][0-9]{0,2}([,_' ])[0-9]{3}(\1[0-9]{3})*(\.[0-9]+)?")
_GROUPED_BY_DOTS = re.compile(r"[1-9][0-9]{0,2}(\.[0-9]{3}){2,}")
_ONE_GROUP = re.compile(r"[1-9][0-9]{0,2}([.,])[0-9]{3}")
_DECIMAL_COMMA = re.compile(r"[0-9]*,[0-9]+")


def parse_msat(text: str, field: str, unit: Unit = "sat") -> int:
    """The amount in msat; `unit` is that of a bare number. Raises Invalid, with both readings if there are two."""
    written = " ".join(text.split())  # also the no-break spaces that group digits
    problem = f"{field}: {quoted(written, MAX_CHARACTERS)}"
    parts = _AMOUNT.fullmatch(written) if len(written) <= MAX_CHARACTERS else None
    if parts is None:
        raise Invalid(f"{problem} is {'negative' if written.startswith('-') else 'not an amount'}; {FORMS}")
    number, multiplier, named = parts["number"], parts["multiplier"], parts["unit"] or ""
    if multiplier and named.lower() == "btc":
        raise Invalid(f"{problem} has a multiplier before btc; {FORMS}")
    if multiplier == "m" or named.startswith("Ms"):
        raise Invalid(f"{problem} could mean millions or millisatoshis; write {number}M or {number}msat")
    suffix = multiplier + named
    scale = _MULTIPLIERS[multiplier] * MSAT_PER[re.sub("(oshi)?s?$", "", named.lower()) or unit]
    value = _number(number, suffix, scale, problem)
    has_unit = suffix or unit != "sat" or field.endswith("sat")  # as --base-sat has
    if not has_unit and value.denominator != 1 and _PLAIN.fullmatch(number):
        raise Invalid(f"{problem} could be in satoshis or in BTC; write {number}sat or {number}btc")
    msat = value * scale
    if msat.denominator != 1:
        raise Invalid(f"{problem} is not a whole number of millisatoshis; round it")
    if msat > MAX_MSAT:
        raise Invalid(f"{problem} is more than 21 million BTC; check its unit")
    return int(msat)


def parse_sat(text: str, field: str) -> int:
    """Whole satoshis, as on-chain amounts are. Raises Invalid."""
    sat, rest = divmod(parse_msat(text, field), MSAT_PER["sat"])
    if rest:
        raise Invalid(f"{field}: {quoted(text.strip())} is not a whole number of satoshis; round it")
    return sat


def parse_signed_sat(text: str, field: str) -> int:
    """Whole satoshis, after an optional + or -. Raises Invalid."""
    written = text.strip()
    sat = parse_sat(written[1:] if written.startswith(("+", "-")) else written, field)
    return -sat if written.startswith("-") else sat


def parse_field(text: str, field: str) -> int | None:
    """The value of a field whose name ends in its unit, `_sat` or `_msat`; None for any other. Raises Invalid."""
    match re.split(r"[._]", re.sub(r"(\[\d+\])+$", "", field))[-1]:
        case "sat":
            return parse_sat(text, field)
        case "msat":
            return parse_msat(text, field, "msat")
        case _:
            return None


def _number(number: str, suffix: str, scale: int, problem: str) -> Fraction:
    # Satoshis are counted in thousands, and k, M and btc in fractions: the other separator is the doubtful one.
    doubtful = "." if scale <= MSAT_PER["sat"] and suffix[:1] not in ("k", "K") else ","
    if (group := _ONE_GROUP.fullmatch(number)) and group[1] == doubtful:
        grouped, decimal = Fraction(number.replace(doubtful, "")), Fraction(number.replace(",", "."))
        large, small = _format_amount(grouped * scale), _format_amount(decimal * scale)
        raise Invalid(f"{problem} could mean {large} or {small}; write the one that you mean")
    if _PLAIN.fullmatch(number):
        return Fraction(number)
    if _GROUPED.fullmatch(number):
        return Fraction(re.sub("[,_' ]", "", number))
    if _GROUPED_BY_DOTS.fullmatch(number):
        return Fraction(number.replace(".", ""))
    if _DECIMAL_COMMA.fullmatch(number):
        decimal_text, whole = number.replace(",", "."), int(number.replace(",", ""))
        raise Invalid(
            f"{problem} could mean {decimal_text}{suffix} or {whole}{suffix}; write the one that you mean"
        )
    raise Invalid(f"{problem} does not have its digits in groups of three; {FORMS}")


def _format_amount(msat: Fraction) -> str:
    """Format an amount unambiguously."""
    if msat % MSAT_PER["sat"] == 0:
        return f"{int(msat) // MSAT_PER['sat']:,} sat"
    return f"{int(msat):,} msat" if msat.denominator == 1 else f"{float(msat):g} msat"
