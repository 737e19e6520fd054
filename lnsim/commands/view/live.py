"""Draws the live view: continuously on a terminal, with key input, or once into an SVG file."""

import asyncio
import contextlib
import io
import re
import sys
import termios
import time
import tty
from collections.abc import Callable, Iterator
from pathlib import Path

from rich.console import Console
from rich.live import Live
from rich.terminal_theme import TerminalTheme

from lnsim.commands.view.scene import ViewSnapshot
from lnsim.commands.view.view import render

FRAME_S = 0.2
ANIMATED_FRAME_S = 0.1  # of a demo's picture
PICTURE_SIZE = (110, 34)
PICTURE_THEME = TerminalTheme(
    (38, 43, 53), (184, 192, 204), [(59, 66, 82)] * 8, [(76, 86, 106)] * 8
)  # only the background matters: every cell has a colour of its own

GetScene = Callable[[], ViewSnapshot]
Press = Callable[[str], None]


async def live(scene: GetScene, press: Press | None = None) -> None:
    """On the alternate screen, until cancelled."""
    console, drawn_s = Console(), 0.0
    frame_s, keys = (FRAME_S, contextlib.nullcontext()) if press is None else (ANIMATED_FRAME_S, _keys(press))
    with keys, Live(console=console, screen=True, auto_refresh=False) as screen:
        while True:
            if time.perf_counter() - drawn_s >= frame_s:  # minutes of a virtual world pass in a second
                drawn_s = time.perf_counter()
                screen.update(render(scene(), console.width, console.height), refresh=True)
            await asyncio.sleep(frame_s)


async def picture(path: Path, scene: GetScene, press: Press) -> None:
    """When cancelled, draws the last moment of the payments, for documentation."""
    last = scene()
    try:
        while True:
            now = scene()
            last = now if now.phase == "running" else last
            await asyncio.sleep(FRAME_S)
    finally:
        width, height = PICTURE_SIZE
        console = Console(
            width=width,
            height=height,
            file=io.StringIO(),
            record=True,
            force_terminal=True,
            color_system="truecolor",
        )
        console.print(render(last, width, height))
        svg = console.export_svg(title="lnsim demo", theme=PICTURE_THEME)
        # The reader's own monospace font will do: a picture fetches nothing.
        path.write_text(re.sub(r"@font-face \{[^}]*\}", "", svg))  # noqa: ASYNC240 - nothing else runs any more


@contextlib.contextmanager
def _keys(press: Press) -> Iterator[None]:
    """Single keys, unechoed, for as long as the view is up; Ctrl-C still interrupts."""
    loop = asyncio.get_running_loop()
    terminal = sys.stdin.fileno()
    before = termios.tcgetattr(terminal)

    def read() -> None:
        for key in sys.stdin.read(1):
            press(key.lower())

    tty.setcbreak(terminal)
    loop.add_reader(terminal, read)
    try:
        yield
    finally:
        loop.remove_reader(terminal)
        termios.tcsetattr(terminal, termios.TCSADRAIN, before)
