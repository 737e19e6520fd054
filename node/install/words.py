"""Shows and reads the BIP 39 recovery words, through a terminal or a file: never an argument or a log."""

import secrets
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import typer

from node.crypto.mnemonic import (
    HEADING,
    WORD_COUNT,
    checked_words,
    numbered_words,
    seed_of,
    split_words,
    words_of,
)
from node.errors import Invalid
from node.inputs.files import MAX_TEXT_BYTES, decode_text, read_text

COLUMNS = 4
ASKED_WORDS = 4
STDIN = Path("-")
# The alternate screen has no scrollback, so the words are gone once it is left.
ENTER_SCREEN, CLEAR_SCREEN, LEAVE_SCREEN = "\x1b[?1049h", "\x1b[H\x1b[2J", "\x1b[?1049l"
WARNING = "Whoever has these words can take all funds. Write them on paper, in order, and keep that offline."


def is_terminal() -> bool:
    return sys.stdin.isatty() and sys.stdout.isatty()


def listed(words: Sequence[str]) -> str:
    """Numbered, in columns."""
    cells = [f"{position:>2}. {word:<10}" for position, word in enumerate(words, 1)]
    rows = len(cells) // COLUMNS
    return "\n".join("  " + " ".join(cells[row::rows]).rstrip() for row in range(rows))


def show(seed: bytes, birthday_height: int | None) -> None:
    """Until Enter is pressed."""
    with _own_screen():
        typer.echo(f"{HEADING}\n\n{listed(words_of(seed))}\n\n{WARNING}")
        if birthday_height:
            typer.echo(
                f"Note the birthday too, block {birthday_height}: it shortens the rescan of a recovery."
            )
        typer.prompt("\nPress Enter to hide them", default="", show_default=False, hide_input=True)


def show_and_confirm(seed: bytes, birthday_height: int) -> None:
    """Returns once some words were typed back. Raises typer.Abort."""
    words = words_of(seed)
    show(seed, birthday_height)
    typer.echo(
        "To confirm your copy, type the words that are asked for. An empty answer shows the list again."
    )
    for position in sorted(secrets.SystemRandom().sample(range(1, WORD_COUNT + 1), ASKED_WORDS)):
        while (typed := split_words(_ask(position))) != [words[position - 1]]:
            if typed:
                typer.echo(f"That is not word {position}; check your copy.")
            else:
                show(seed, birthday_height)


def read_seed(source: Path | None) -> bytes:
    """From the words in a file, on standard input, or typed at a terminal. Raises Invalid."""
    if source not in (None, STDIN):
        return seed_of(read_text(source))
    if not sys.stdin.isatty():
        return seed_of(decode_text(sys.stdin.buffer.read(MAX_TEXT_BYTES), "standard input"))
    typer.echo(
        f"Type the {WORD_COUNT} recovery words, one or several on a line, with their numbers or in order. They are not shown."
    )
    words: dict[int, str] = {}
    while missing := _missing(words):
        _take_line(words, _ask(missing[0]))
    return seed_of(" ".join(word for _, word in sorted(words.items())))


def _missing(words: dict[int, str]) -> list[int]:
    return [position for position in range(1, WORD_COUNT + 1) if position not in words]


def _take_line(words: dict[int, str], line: str) -> None:
    """Add typed words by position: a numbered one at its number, as in a row of columns, and another at the first gap."""
    for number, word in numbered_words(line):
        missing = _missing(words)
        position = number if number in missing else next(iter(missing), WORD_COUNT + 1)
        try:
            (whole,) = checked_words([word], position)
        except Invalid as error:
            if position == number:
                typer.echo(f"{error}. It is asked for again.")
                continue
            typer.echo(f"{error}. Go on from that word.")
            return
        if words.get(number) != whole:  # a row may be typed again, to correct one word
            words[position] = whole


def _ask(position: int) -> str:
    return str(typer.prompt(f"Word {position}", default="", show_default=False, hide_input=True))


@contextmanager
def _own_screen() -> Iterator[None]:
    typer.echo(ENTER_SCREEN + CLEAR_SCREEN, nl=False)
    try:
        yield
    finally:
        typer.echo(CLEAR_SCREEN + LEAVE_SCREEN, nl=False)
