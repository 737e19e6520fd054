"""Escapes untrusted text (descriptions, aliases, peer errors) for terminals, prompts, logs and CSV."""

import re

MAX_QUOTED_CHARACTERS = 120  # what precedes it in a prompt stays on the screen

# C0 and C1 controls, line separators, bidirectional controls, invisible spaces and lone surrogates.
# The joiners U+200C and U+200D stay: emoji and several scripts need them.
_UNSAFE = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u061c\u200b\u200e\u200f\u2028-\u202e\u2060-\u206f\ud800-\udfff\ufeff\ufff9-\ufffb]"
)
# A spreadsheet may split at semicolons instead of commas, so a formula can also begin after one.
_FORMULA = re.compile(r"(^|;)(?=[\s\"]*[=+\-@\uff1d\uff0b\uff0d\uff20])")


def printable(text: str) -> str:
    """One line without control characters, which are written as escapes. Applying it twice changes nothing."""
    return _UNSAFE.sub(lambda found: found[0].encode("unicode_escape").decode(), text)


def printable_lines(text: str) -> str:
    """As `printable`, for a message whose own line breaks stay."""
    return "\n".join(map(printable, text.split("\n")))


def quoted(text: str, most: int = MAX_QUOTED_CHARACTERS) -> str:
    """In quotes that the text cannot close, and cut to `most` characters: for prompts and error messages."""
    shown = printable(text[:most].replace("\\", "\\\\").replace('"', '\\"'))
    return f'"{shown}"' if len(text) <= most else f'"{shown}"...'


def csv_cell(text: str) -> str:
    """Text that no spreadsheet runs as a formula. Not for numbers: it would mark a negative one as text."""
    return _FORMULA.sub(r"\1'", printable(text))
