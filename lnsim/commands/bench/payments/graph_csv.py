"""Reads the payment benchmark's graph from CSV, as programs and spreadsheets save it."""

import csv
import io
import re
from array import array
from collections.abc import Callable, Iterator
from itertools import chain, islice
from pathlib import Path

import numpy as np

from lnsim.commands.importer.formats import MAX_CHANNELS
from node.errors import Refused
from node.inputs.text import quoted
from node.pathfinding.topology import Ints

MAX_BYTES = 64 << 20  # the public graph has 3.3 MB
MAX_LINE_CHARACTERS = 4_096
MAX_LINES = 2 * MAX_CHANNELS
MAX_TITLE_LINES = 20  # above the header
MAX_MSAT = 21_000_000 * 100_000_000_000
POLICY_LIMITS = {
    "enabled": 1,
    "htlc_min_msat": MAX_MSAT,
    "htlc_max_msat": MAX_MSAT,
    "base_msat": (1 << 32) - 1,
    "ppm": (1 << 32) - 1,
    "cltv_delta": (1 << 16) - 1,
}
COLUMN_LIMITS = {"node1": (1 << 31) - 1, "node2": (1 << 31) - 1, "capacity_sat": MAX_MSAT // 1000} | {
    f"{name}_{direction}": limit for direction in (1, 2) for name, limit in POLICY_LIMITS.items()
}
REMEDY = f"use a header line, then one line for each channel: {','.join(COLUMN_LIMITS)}"

_DELIMITERS = ",;\t|"
_BOOLEANS = {"true": 1, "false": 0}
# 1,000 and 1.000 are missing: each is one in some countries and a thousand in others.
_GROUPED = re.compile(r"[0-9]{1,3}(([ '_\xa0\u202f\u2019][0-9]{3})+|(,[0-9]{3}){2,}|(\.[0-9]{3}){2,})")
_WHOLE = re.compile(r"([-+]?[0-9]{1,30})([.,]00?)?")

Line = tuple[int, str]  # its number and its text


def parse(data: bytearray, path: Path, say: Callable[[str], None]) -> Ints:
    """A row for each channel, in the order of `COLUMN_LIMITS`. `say` is told what was not read. Raises Refused."""
    lines = _lines(data, path)
    head = list(islice(lines, MAX_TITLE_LINES + 1))
    header_at = next((at for at, (_, text) in enumerate(head) if _is_header(text)), None)
    if header_at is None:
        head = [line for line in head if not _is_comment(line[1])]
        if head and not any(cell.isdecimal() for cell in _cells(head[0][1], _delimiter(head[0][1]))):
            say(f"{path}, line {head.pop(0)[0]}: names none of our columns, so they are read by position")
        delimiter, width = _delimiter(head[0][1] if head else ""), len(COLUMN_LIMITS)
        positions = list(range(width))
    else:
        (number, header), delimiter = head[header_at], _delimiter(head[header_at][1])
        for title_number, title in head[:header_at]:
            if not _is_comment(title) and not title.lower().startswith("sep="):
                say(f"{path}, line {title_number}: left out, since it is above the header")
        names, head = _cells(header, delimiter), head[header_at + 1 :]
        positions, width = _positions(names, f"{path}, line {number}", say), len(names)
    values = array("q")
    for number, text in chain(head, lines):
        if not _is_comment(text):
            values.extend(_row(_cells(text, delimiter), positions, width, f"{path}, line {number}"))
        if len(values) > MAX_CHANNELS * len(COLUMN_LIMITS):
            raise Refused(f"{path}: has more than {MAX_CHANNELS:,} channels, which is the limit")
    return np.array(values, np.int64).reshape(-1, len(COLUMN_LIMITS))


def _lines(data: bytearray, path: Path) -> Iterator[Line]:
    """Those that have a value."""
    if max(data.count(b"\n"), data.count(b"\r")) > MAX_LINES:
        raise Refused(f"{path}: has more than {MAX_LINES:,} lines, which is the limit; use a smaller graph")
    for number, text in enumerate(io.TextIOWrapper(io.BytesIO(data), encoding="utf-8"), 1):
        if len(text) > MAX_LINE_CHARACTERS:
            raise Refused(f"{path}, line {number}: is longer than {MAX_LINE_CHARACTERS} characters; {REMEDY}")
        if text.strip(f'{_DELIMITERS}" \n\x1a'):
            yield number, text.rstrip("\n")


def _is_comment(text: str) -> bool:
    """A spreadsheet's errors begin with # too: #DIV/0!, #N/A, and #### in a narrow column."""
    return text.startswith("#") and not re.match(r"#([A-Z/0]+[!?]|N/?[AV]\b)|#\S*[,;\t|]", text)


def _is_header(text: str) -> bool:
    known = {*map(_plain, COLUMN_LIMITS), *map(_plain, POLICY_LIMITS)}
    return any(_plain(cell) in known for cell in _cells(text, _delimiter(text)))


def _delimiter(text: str) -> str:
    return max(_DELIMITERS, key=lambda delimiter: len(_cells(text, delimiter)))


def _cells(text: str, delimiter: str) -> list[str]:
    return [cell.strip() for cell in next(csv.reader([text], delimiter=delimiter, skipinitialspace=True))]


def _plain(name: str) -> str:
    return re.sub(r"[\W_]", "", name).lower()


def _positions(names: list[str], where: str, say: Callable[[str], None]) -> list[int]:
    """Where each of our columns is. A policy's column without a number is node 1's first, and then node 2's."""
    columns = {_plain(name): name for name in COLUMN_LIMITS}
    positions: dict[str, int] = {}
    unknown = []
    for position, name in enumerate(names):
        first, second = (columns.get(_plain(name) + direction) for direction in "12")
        column = columns.get(_plain(name)) or (second if first in positions else first)
        if column in positions:
            raise Refused(f"{where}: has the column {column} twice; remove one")
        if column is not None:
            positions[column] = position
        elif name:
            unknown.append(quoted(name, 40))
    others = ", ".join(unknown[:5]) + ", ..." * (len(unknown) > 5)
    if missing := [name for name in COLUMN_LIMITS if name not in positions]:
        instead = f", and has the unknown {others}" if unknown else ""
        raise Refused(f"{where}: the header lacks {', '.join(missing)}{instead}; {REMEDY}")
    if unknown:
        say(f"{where}: unknown columns are left out: {others}")
    return [positions[name] for name in COLUMN_LIMITS]


def _row(cells: list[str], positions: list[int], width: int, where: str) -> Iterator[int]:
    if len(cells) < width or any(cells[width:]):
        raise Refused(f"{where}: has {len(cells)} columns instead of {width}; {REMEDY}")
    for position, (name, limit) in zip(positions, COLUMN_LIMITS.items(), strict=True):
        value = _number(cells[position], is_flag=limit == 1)
        if value is None:
            raise Refused(
                f"{where}, {name}: {quoted(cells[position], 40)} is not a whole number; write plain digits"
            )
        if not 0 <= value <= limit:
            raise Refused(f"{where}, {name}: {value} is out of range; use 0 to {limit}")
        yield value


def _number(cell: str, *, is_flag: bool) -> int | None:
    if whole := _WHOLE.fullmatch(cell):
        return int(whole[1])
    if _GROUPED.fullmatch(cell):
        return int(re.sub(r"\D", "", cell))
    return _BOOLEANS.get(cell.lower()) if is_flag else None
