"""Draws the network diagram: peers, frontends, backend and chain, with payments moving along the lines."""

from collections.abc import Iterator

from msgspec import Struct
from rich.style import Style
from rich.text import Text

from lnsim.commands.view import style
from lnsim.commands.view.scene import (
    PULSE_S,
    BreachState,
    FrontendState,
    PaymentAnimation,
    ProcessHealth,
    ViewSnapshot,
)
from lnsim.scenario.workloads import HUB

TAIL = 7  # points of a curve that glow behind a payment
BOX_ROWS = 3
FRONTEND_WIDTH = 13
BACKEND_WIDTH = 13
CHAIN_WIDTH = 11
ONION_WIDTH = 9
MAX_DOTS = 6  # sessions drawn in a frontend's box
BRAILLE = 0x2800
# the bit of each dot in a cell two dots wide and four high (Unicode's braille patterns)
DOTS = ((0x01, 0x08), (0x02, 0x10), (0x04, 0x20), (0x40, 0x80))

Point = tuple[float, float]  # in cells, from the upper left corner


class TerminalCanvas:
    """Terminal cells with text, or with curves in braille dots. Later drawing covers earlier; text covers dots."""

    def __init__(self, width: int, height: int) -> None:
        self.width = width
        self.height = height
        self._dots: dict[tuple[int, int], tuple[int, Style]] = {}
        self._text: dict[tuple[int, int], tuple[str, Style]] = {}

    def dot(self, point: Point, style: Style) -> None:
        column, row = round(point[0] * 2), round(point[1] * 4)
        cell = (column // 2, row // 4)
        bits, _ = self._dots.get(cell, (0, style))
        self._dots[cell] = (bits | DOTS[row % 4][column % 2], style)

    def curve(self, points: list[Point], style: Style) -> None:
        for point in points:
            self.dot(point, style)

    def text(self, x: int, y: int, text: str, style: Style) -> None:
        for offset, character in enumerate(text):
            self._text[x + offset, y] = (character, style)

    def box(self, x: int, y: int, width: int, lines: list[tuple[str, Style]], style: Style) -> None:
        """A rounded frame around centred lines."""
        inner = width - 2
        self.text(x, y, f"╭{'─' * inner}╮", style)
        for row, (line, line_style) in enumerate(lines, start=1):
            self.text(x, y + row, f"│{' ' * inner}│", style)
            self.text(x + 1, y + row, line[:inner].center(inner), line_style)
        self.text(x, y + len(lines) + 1, f"╰{'─' * inner}╯", style)

    def lines(self) -> Iterator[Text]:
        for y in range(self.height):
            line = Text(no_wrap=True, end="")
            for x in range(self.width):
                line.append(*self._cell(x, y))
            yield line

    def _cell(self, x: int, y: int) -> tuple[str, Style]:
        if cell := self._text.get((x, y)):
            return cell
        if dots := self._dots.get((x, y)):
            return chr(BRAILLE + dots[0]), dots[1]
        return " ", Style.null()


def s_curve(begin: Point, end: Point) -> list[Point]:
    """From left to right, level at both ends: points close enough for every dot."""
    steps = int(2 * abs(end[0] - begin[0]) + 4 * abs(end[1] - begin[1])) + 1
    points = []
    for step in range(steps + 1):
        t = step / steps
        bend = t * t * (3 - 2 * t)
        points.append((begin[0] + (end[0] - begin[0]) * t, begin[1] + (end[1] - begin[1]) * bend))
    return points


class DiagramLayout(Struct, frozen=True):
    """The positions of all elements, for one size of the diagram."""

    peers: dict[str, int]  # rows
    frontends: dict[str, int]  # middle rows
    peer_edge: int
    frontend_x: int
    backend_x: int
    chain_x: int
    middle: int
    onion: tuple[int, int] | None  # left edge and middle row of tor, where there is one


def topology(scene: ViewSnapshot, width: int, height: int) -> Iterator[Text]:
    canvas = TerminalCanvas(width, height)
    places = _places(scene, width, height)
    lines = _lines(scene, places)
    for index, peer in enumerate(scene.peers):
        if peer.name in lines:
            canvas.curve(lines[peer.name], style.peer_dim(index))
    _draw_onion(canvas, scene, places)
    for frontend in scene.frontends:
        if frontend.name in lines:
            canvas.curve(lines[frontend.name], style.FRAME)
    backend_end = places.backend_x + BACKEND_WIDTH
    canvas.curve(
        s_curve((backend_end, places.middle + 0.4), (places.chain_x - 0.5, places.middle + 0.4)), style.FRAME
    )
    for pulse in scene.pulses:
        _draw_pulse(canvas, scene, lines, pulse)
    if scene.breach is not None:
        _draw_breach(canvas, scene, scene.breach, places)
    _draw_nodes(canvas, scene, places)
    return canvas.lines()


def _places(scene: ViewSnapshot, width: int, height: int) -> DiagramLayout:
    names = [peer.name for peer in scene.peers]
    peer_edge = max((len(name) for name in names), default=4) + 4
    chain_x = width - CHAIN_WIDTH - 1
    free = chain_x - peer_edge - FRONTEND_WIDTH - BACKEND_WIDTH  # for three gaps, the first the widest
    frontend_x = peer_edge + free * 48 // 100
    backend_x = frontend_x + FRONTEND_WIDTH + free * 30 // 100
    return DiagramLayout(
        peers=_spread(names, height),
        frontends=_spread([frontend.name for frontend in scene.frontends], height),
        peer_edge=peer_edge,
        frontend_x=frontend_x,
        backend_x=backend_x,
        chain_x=chain_x,
        middle=(height - 1) // 2,
        onion=_onion(scene, height, peer_edge, frontend_x),
    )


def _onion(scene: ViewSnapshot, height: int, left: int, right: int) -> tuple[int, int] | None:
    """Half-way between peers and frontends."""
    if scene.tor is None:
        return None
    return left + (right - left - ONION_WIDTH) // 2, (height - 1) // 2


def _spread(names: list[str], height: int) -> dict[str, int]:
    """A row for each, with equal space around all of them."""
    return {name: int((number + 0.5) * height / len(names)) for number, name in enumerate(names)}


def _lines(scene: ViewSnapshot, places: DiagramLayout) -> dict[str, list[Point]]:
    """A curve for every session and every link that is up, from left to right."""
    lines = {}
    up = {frontend.name for frontend in scene.frontends if frontend.health is ProcessHealth.UP}
    for peer in scene.peers:
        if peer.frontend in up:
            begin = (places.peer_edge - 0.5, places.peers[peer.name] + 0.4)
            end = (places.frontend_x - 0.5, places.frontends[peer.frontend] + 0.4)
            lines[peer.name] = _session(begin, end, places.onion if peer.by_onion else None)
    for name in up if _backend(scene) is ProcessHealth.UP else ():
        begin = (places.frontend_x + FRONTEND_WIDTH, places.frontends[name] + 0.4)
        lines[name] = s_curve(begin, (places.backend_x - 0.5, places.middle + 0.4))
    return lines


def _session(begin: Point, end: Point, onion: tuple[int, int] | None) -> list[Point]:
    if onion is None:
        return s_curve(begin, end)
    x, y = onion
    inward = s_curve(begin, (x - 0.5, y + 0.4))
    return inward + s_curve((x + ONION_WIDTH, y + 0.4), end)


def _draw_onion(canvas: TerminalCanvas, scene: ViewSnapshot, places: DiagramLayout) -> None:
    tor = scene.tor
    if tor is None or places.onion is None:
        return
    x, y = places.onion
    up = tor.health is ProcessHealth.UP
    colour = style.ONION if up else style.HEALTH[tor.health]
    if canvas.height > BOX_ROWS + 1:
        words = f"{tor.circuits} circ" if up else "down" if tor.address else "…"
        canvas.box(
            x, y - 1, ONION_WIDTH, [("tor", style.ONION_STRONG if up else colour), (words, colour)], colour
        )
    else:
        canvas.text(x, y, f"[{'tor':^{ONION_WIDTH - 2}}]", colour)


def _draw_pulse(
    canvas: TerminalCanvas, scene: ViewSnapshot, lines: dict[str, list[Point]], pulse: PaymentAnimation
) -> None:
    """A comet from payer to payee; one that failed never gets further than the backend."""
    frontend_of = {peer.name: peer.frontend for peer in scene.peers}
    road = _half(lines, frontend_of, pulse.payer)
    if pulse.settled:
        road = road + _half(lines, frontend_of, pulse.payee)[::-1]
    head = int((scene.now_s - pulse.began_s) / PULSE_S * (len(road) + TAIL))
    index = next((i for i, peer in enumerate(scene.peers) if peer.name == pulse.payer), None)
    colour = style.HUB if index is None else style.peer(index)
    if not pulse.settled:
        colour = style.BAD
    _comet(canvas, road, head, colour, style.STRONG if pulse.settled else style.BAD)


def _comet(canvas: TerminalCanvas, road: list[Point], head: int, tail: Style, strong: Style) -> None:
    for place in range(max(0, head - TAIL), min(head + 1, len(road))):
        canvas.dot(road[place], tail)
    if 0 <= head < len(road):
        x, y = road[head]
        canvas.text(int(x), int(y), "●", strong)


def _draw_breach(
    canvas: TerminalCanvas, scene: ViewSnapshot, breach: BreachState, places: DiagramLayout
) -> None:
    """Draw the breach from the peer straight to the chain, and then the penalty from the chain to the backend."""
    chain = (places.chain_x + CHAIN_WIDTH / 2, places.middle + 0.4)
    breacher = (places.peer_edge - 0.5, places.peers[breach.breacher] + 0.4)
    if breach.seized_s is None:
        road, since_s, colour = s_curve(breacher, chain), breach.began_s, style.BAD
        canvas.curve(road, colour)
    else:
        road = s_curve(chain, (places.backend_x + BACKEND_WIDTH, places.middle + 0.4))
        since_s, colour = breach.seized_s, style.GOOD
    turn = (scene.now_s - since_s) % PULSE_S / PULSE_S
    _comet(canvas, road, int(turn * (len(road) + TAIL)), colour, colour)


def _half(lines: dict[str, list[Point]], frontend_of: dict[str, str | None], name: str) -> list[Point]:
    """The way from a node to the backend."""
    if name == HUB:
        return []
    return lines.get(name, []) + lines.get(frontend_of.get(name) or "", [])


def _draw_nodes(canvas: TerminalCanvas, scene: ViewSnapshot, places: DiagramLayout) -> None:
    for index, peer in enumerate(scene.peers):
        connected = peer.frontend is not None
        colour = style.peer(index) if connected else style.DIM
        if scene.breach is not None and scene.breach.breacher == peer.name:
            colour = style.BAD
        label = f"{peer.name:>{places.peer_edge - 4}} {'◉' if connected else '○'}"
        canvas.text(1, places.peers[peer.name], label, colour)
    for frontend in scene.frontends:
        _draw_frontend(canvas, frontend, places, canvas.height)
    x, y = places.backend_x, places.middle
    health = _backend(scene)
    up = health is ProcessHealth.UP
    colour, strong = (style.HUB, style.HUB_STRONG) if up else (style.HEALTH[health],) * 2
    if canvas.height > BOX_ROWS + 1:
        state = (f"↯ {scene.payments.latest_per_s:.0f}/s", style.TEXT) if up else (health.value, colour)
        canvas.box(x, y - 1, BACKEND_WIDTH, [("backend", strong), state], colour)
        blocks = [("chain", style.CHAIN), (f"▣ {scene.height}", style.TEXT)]
        canvas.box(places.chain_x, y - 1, CHAIN_WIDTH, blocks, style.CHAIN)
    else:
        words = "[ backend ]" if up else f"[bkd {health.value}]"
        canvas.text(x, y, words.center(BACKEND_WIDTH), strong)
        canvas.text(places.chain_x, y, f"[▣ {scene.height}]".center(CHAIN_WIDTH), style.CHAIN)


def _backend(scene: ViewSnapshot) -> ProcessHealth:
    return next((row.health for row in scene.processes if row.name == "backend"), ProcessHealth.STARTING)


def _draw_frontend(
    canvas: TerminalCanvas, frontend: FrontendState, places: DiagramLayout, height: int
) -> None:
    x, y = places.frontend_x, places.frontends[frontend.name]
    up = frontend.health is ProcessHealth.UP
    label = (
        f"{frontend.name} {'•' * min(frontend.sessions, MAX_DOTS) or 'idle' if up else frontend.health.value}"
    )
    colour = style.HUB if up else style.HEALTH[frontend.health]
    if height >= BOX_ROWS * len(places.frontends):
        inside = style.STRONG if up else colour
        canvas.box(x, y - 1, FRONTEND_WIDTH, [(label, inside)], colour)
    else:
        canvas.text(x, y, f"[{label:^{FRONTEND_WIDTH - 2}}]", colour)
