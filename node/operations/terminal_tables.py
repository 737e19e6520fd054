"""Terminal tables that never cut a cell: columns that do not fit move below their row."""

import re
from collections.abc import Iterable, Iterator, Sequence

from rich.console import Console, ConsoleOptions
from rich.text import Text

from node.inputs.text import printable

GAP = "  "
INDENT = "    "
BLANK = ("", "-")
NUMBER = re.compile(r"[-+]?[\d,]{1,21}(\.\d+)?( %)?|any")


class ResponsiveTable:
    """A table for `rich` to print. A cell that is a `Text` keeps its style; no other is read as markup."""

    def __init__(
        self, columns: Sequence[str], rows: Iterable[Sequence[str | Text]], aside: Sequence[str] = ()
    ) -> None:
        """`aside`: the columns that move first, in this order. The others follow from the right."""
        self._columns = columns
        self._aside = [columns.index(name) for name in aside]
        self.rows = [[_text(cell) for cell in row] + [Text()] * (len(columns) - len(row)) for row in rows]
        self._widths = [
            max([len(name), *(row[n].cell_len for row in self.rows)]) for n, name in enumerate(columns)
        ]
        self._is_number = [_are_numbers(row[n].plain for row in self.rows) for n in range(len(columns))]

    def __rich_console__(self, console: Console, options: ConsoleOptions) -> Iterator[Text]:
        return self.lines(console, options.max_width)

    def lines(self, console: Console, width: int | None) -> Iterator[Text]:
        """Without `width`, each row is one line."""
        kept = list(range(len(self._columns))) if width is None else self._fitting(width)
        yield self._line([Text(name, "bold") for name in self._columns], kept)
        for row in self.rows:
            yield self._line(row, kept)
            moved = [(name, row[n]) for n, name in enumerate(self._columns) if n not in kept]
            if width is not None:
                yield from _below(console, moved, max(1, width - len(INDENT)))

    def _fitting(self, width: int) -> list[int]:
        kept, room = [0], width - self._widths[0]
        others = [n for n in range(1, len(self._columns)) if n not in self._aside]
        for n in (*others, *reversed(self._aside)):
            if len(GAP) + self._widths[n] <= room:
                kept.append(n)
                room -= len(GAP) + self._widths[n]
        return sorted(kept)

    def _line(self, row: Sequence[Text], kept: Sequence[int]) -> Text:
        line = Text(GAP).join(self._pad(row[n], n) for n in kept)
        line.rstrip()
        return line

    def _pad(self, cell: Text, column: int) -> Text:
        space = " " * (self._widths[column] - cell.cell_len)
        return Text.assemble(space, cell) if self._is_number[column] else Text.assemble(cell, space)


def _below(console: Console, cells: Iterable[tuple[str, Text]], width: int) -> Iterator[Text]:
    """As `name: value`, as many to a line as fit."""
    lines: list[Text] = []
    for name, cell in cells:
        if cell.plain in BLANK:
            continue
        pair = Text.assemble((f"{name}: ", "dim"), cell)
        if lines and lines[-1].cell_len + len(GAP) + pair.cell_len <= width:
            lines[-1] = Text(GAP).join((lines[-1], pair))
        else:
            lines += pair.wrap(console, width)
    for line in lines:
        line.rstrip()
        yield Text.assemble(INDENT, line)


def _text(cell: str | Text) -> Text:
    return cell if isinstance(cell, Text) else Text(printable(cell))


def _are_numbers(cells: Iterable[str]) -> bool:
    filled = [cell for cell in cells if cell not in BLANK]
    return bool(filled) and all(map(NUMBER.fullmatch, filled))
