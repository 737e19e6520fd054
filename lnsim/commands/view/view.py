"""Renders the live view: a pure function from a snapshot to the lines of a screen."""

from rich.text import Text

from lnsim.commands.view import panels, style
from lnsim.commands.view.scene import ScenarioProgress, ViewSnapshot
from lnsim.commands.view.topology import topology

MIN_DEMO_SIZE, MIN_RUN_SIZE = (80, 24), (70, 20)
MAX_CLAIM_ROWS = 3
HEADER_ROWS = 1
MIN_PANEL_ROWS = 7
KEYS = (("k", "kill a frontend"), ("s", "splice"), ("c", "cheat"), ("p", "pause"), ("q", "quit"))
TOR_KEYS = (KEYS[0], ("t", "restart tor"), *KEYS[1:])
SHORT_KEYS = (("k", "kill"), *KEYS[1:])  # where a large seed or a long phase needs the room
SHORT_TOR_KEYS = (("k", "kill"), ("t", "tor"), *KEYS[1:])
WIDE = 100  # columns from which the words about tor fit
ROOMY = 28  # rows from which the onion address has a line to itself
SPINNER = "◐◓◑◒"


def render(scene: ViewSnapshot, width: int, height: int) -> Text:
    """A whole screen. On a terminal that is too small it says so instead."""
    progress = scene.progress
    min_width, min_height = MIN_DEMO_SIZE if progress is None else MIN_RUN_SIZE
    if width < min_width or height < min_height:
        return Text(f"the view needs {min_width}x{min_height}, this terminal has {width}x{height}")
    left = width // 2
    right = width - left
    if progress is None:
        footer = [*_onion(scene, width, height), *_page(scene), *_footer(scene, width)]
        upper, lower, picture = _rows(scene, height - HEADER_ROWS - len(footer))
        head = [_header(scene, width), *topology(scene, width, picture)]
        corner = "channels: hub | peer, sat", panels.channels(scene, left - 4, lower - 2)
    else:
        head, footer = _progress(scene, progress, width), []
        upper = max(MIN_PANEL_ROWS + 1, (height - len(head) + 1) // 2)
        lower = height - len(head) - upper
        corner = "expected", panels.expected(progress, left - 4)
    middle = panels.beside(
        panels.panel("processes", panels.processes(scene, left - 4), left, upper),
        panels.panel("payments", panels.payments(scene, right - 4, upper - 2), right, upper),
    )
    bottom = panels.beside(
        panels.panel(*corner, left, lower),
        panels.panel("events", panels.notes(scene, right - 4, lower - 2), right, lower),
    )
    return Text("\n").join([*head, *middle, *bottom, *footer])


def _progress(scene: ViewSnapshot, progress: ScenarioProgress, width: int) -> list[Text]:
    """The scenario's header, its claim, and a progress bar with the event marks above it."""
    duration_s, room = progress.duration_s, width - 2
    header = Text.assemble(
        (" ↯ lnsim run ", style.HUB_STRONG),
        (f" {progress.name} ", style.STRONG),
        (f" {min(scene.now_s, duration_s):.0f} of {duration_s:g} s ", style.TEXT),
        (f" seed {scene.seed} ", style.DIM),
        (f" {_spinner(scene)} {scene.phase}", style.GOOD),
    )
    claim = (Text(f" {line}", style.DIM) for line in progress.claim.splitlines()[:MAX_CLAIM_ROWS])
    above = [" "] * room
    for mark in progress.marks:
        place = min(room - 1, int(mark.at_s / duration_s * room))
        above[place] = "▼" if mark.kind == "fault" or above[place] == "▼" else "▿"
    return [
        *(panels.fit(line, width) for line in (header, *claim)),
        Text.assemble(" ", ("".join(above), style.BAD)),
        Text.assemble(" ", panels.bar(scene.now_s / duration_s, room, style.HUB, style.FRAME)),
    ]


def _spinner(scene: ViewSnapshot) -> str:
    return "‖" if scene.paused else SPINNER[int(scene.now_s * 4) % len(SPINNER)]


def _rows(scene: ViewSnapshot, free: int) -> tuple[int, int, int]:
    """Heights of the upper panels, the lower panels and the picture above them."""
    upper = max(MIN_PANEL_ROWS, len(scene.processes) + 2)
    lower = max(MIN_PANEL_ROWS, len(scene.peers) + 2)
    spare = free - upper - lower - 7
    if spare < 0:  # more peers or frontends than fit: the panels say how many are not shown
        return MIN_PANEL_ROWS, MIN_PANEL_ROWS, free - 2 * MIN_PANEL_ROWS
    extra = spare // 4
    upper, lower = min(upper + extra, 14), min(lower + extra, 20)
    return upper, lower, free - upper - lower


def _header(scene: ViewSnapshot, width: int) -> Text:
    phase = "paused" if scene.paused else scene.phase
    status = Text.assemble(
        (f" {panels.clock(scene.now_s)} ", style.TEXT),
        (f" seed {scene.seed}", style.DIM),
        (f" {_spinner(scene)} {phase} ", style.WARM if scene.paused else style.GOOD),
    )
    titled = Text.assemble((" ↯ lnsim demo ", style.HUB_STRONG), status)
    short = _keys(scene, SHORT_KEYS if scene.tor is None else SHORT_TOR_KEYS, " ")
    layouts = (
        (titled, _keys(scene, KEYS if scene.tor is None else TOR_KEYS, "  ")),
        (titled, short),
        *([(status, short)] if scene.phase == "running" else []),  # in other phases only `q` does anything
    )
    fitting = (each for each in layouts if each[0].cell_len + each[1].cell_len <= width)
    left, right = next(fitting, (titled, _keys(scene, KEYS[-1:], " ")))
    return panels.fit(left, width - right.cell_len).append_text(right)


def _keys(scene: ViewSnapshot, keys: tuple[tuple[str, str], ...], gap: str) -> Text:
    text = Text()
    for key, meaning in keys:
        does = "resume" if scene.paused and meaning == "pause" else meaning
        text.append(f"{key} ", style.KEY).append(f"{does}{gap}", style.DIM)
    return text


def _onion(scene: ViewSnapshot, width: int, height: int) -> list[Text]:
    """The onion service's status and address."""
    tor = scene.tor
    if tor is None:
        return []
    line = Text.assemble((" tor ", style.ONION), panels.onion(tor, short=width < WIDE))
    if not tor.address or height < ROOMY:
        return [panels.fit(line, width)]
    address = Text.assemble((" by onion at ", style.DIM), (tor.address, style.ONION))
    return [panels.fit(line, width), panels.fit(address, width)]


def _page(scene: ViewSnapshot) -> list[Text]:
    return [Text.assemble((" web page ", style.DIM), (scene.page_url, style.TEXT))] if scene.page_url else []


def _footer(scene: ViewSnapshot, width: int) -> list[Text]:
    """How to connect a peer of one's own."""
    if not scene.peer_address:
        return [Text(), Text(" starting chain, backend, frontends and peers …", style.DIM)]
    chain = Text.assemble(("chain ", style.CHAIN), (scene.chain_url, style.TEXT))
    more = Text.assemble(("  RPC credentials: ", style.DIM), ("lnsim demo address", style.TEXT))
    for words in (" connect a peer of yours to ", " connect to "):
        peer = Text.assemble((words, style.DIM), (scene.peer_address, style.TEXT))
        if peer.cell_len <= width:
            return [peer, Text.assemble(" ", chain, more)]
    node_id, _, address = scene.peer_address.partition("@")
    return [
        Text.assemble((" connect ", style.DIM), (f"{node_id}@", style.TEXT)),
        Text.assemble(
            " ",
            (address, style.TEXT),
            "  ",
            chain,
            ("  details: ", style.DIM),
            ("lnsim demo address", style.TEXT),
        ),
    ]
