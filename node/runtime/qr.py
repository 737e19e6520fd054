"""QR codes of BOLT 12 strings, for terminals, files and the web page."""

import io

import segno

from node.errors import Invalid

QUIET_ZONE = 4  # modules, as ISO 18004 asks
SCALE = 8  # pixels per module, in files
BLACK_ON_WHITE, RESET = "\x1b[30;107m", "\x1b[0m"
HALF_BLOCKS = " ▄▀█"  # by whether the upper and the lower module are dark


def _code(text: str, *, keep_case: bool = False) -> segno.QRCode:
    """Upper case has a denser encoding, which suits bech32 but not a URL. Raises Invalid."""
    try:
        return segno.make_qr(text if keep_case else text.upper(), error="L")  # bolt12.text.qr
    except segno.DataOverflowError as error:
        raise Invalid(f"{len(text):,} characters do not fit a QR code; share the text instead") from error


def data_uri(text: str, *, keep_case: bool = False) -> str:
    return str(_code(text, keep_case=keep_case).svg_data_uri(border=QUIET_ZONE, light="#fff", omitsize=True))


def terminal_lines(text: str, *, keep_case: bool = False) -> list[str]:
    """Two rows of modules in each line. The colors are set, because scanners expect dark on light in any theme."""
    rows = [
        [bool(each) for each in row]
        for row in _code(text, keep_case=keep_case).matrix_iter(border=QUIET_ZONE)
    ]
    rows.append([False] * len(rows))  # their number is odd
    return [
        BLACK_ON_WHITE + "".join(HALF_BLOCKS[2 * up + down] for up, down in zip(*pair, strict=True)) + RESET
        for pair in zip(rows[::2], rows[1::2], strict=True)
    ]


def image(text: str, kind: str) -> bytes:
    """`kind`: png or svg."""
    out = io.BytesIO()
    _code(text).save(out, kind=kind, scale=SCALE, border=QUIET_ZONE, light="#fff")
    return out.getvalue()
