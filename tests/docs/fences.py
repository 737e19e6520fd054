"""The fenced code blocks of a page. One with `title="NAME"` is the content of that file."""

import re
import textwrap
from typing import NamedTuple

FENCE = re.compile(r'^ *```(\w*)(?: title="([^"]+)")?\n(.*?)^ *```$', re.MULTILINE | re.DOTALL)


class Fence(NamedTuple):
    language: str
    title: str
    text: str


def fences(page: str) -> list[Fence]:
    return [Fence(language, title, textwrap.dedent(text)) for language, title, text in FENCE.findall(page)]


def commands(page: str) -> list[str]:
    return [line for each in fences(page) if each.language == "sh" for line in each.text.splitlines()]
