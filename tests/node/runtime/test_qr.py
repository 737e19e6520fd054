"""QR codes of BOLT 12 strings."""

import pytest
import segno
from bolt12_forms import PATH, an_offer

from node.errors import Invalid
from node.payment.bolt12.offer import MAX_DESCRIPTION_BYTES, MAX_ISSUER_BYTES
from node.runtime import qr


def test_a_terminal_shows_the_modules_of_the_upper_case_string():  # bolt12.text.qr
    text = an_offer().text
    rows = []
    for line in qr.terminal_lines(text):
        cells = line.removeprefix(qr.BLACK_ON_WHITE).removesuffix(qr.RESET)
        rows += [[cell in "▀█" for cell in cells], [cell in "▄█" for cell in cells]]
    code = segno.make_qr(text.upper(), error="L")
    assert code.mode == "alphanumeric"
    assert rows[:-1] == [list(map(bool, row)) for row in code.matrix_iter(border=4)]


def test_the_longest_offer_fits_and_more_is_refused():
    texts = {"offer_description": "x" * MAX_DESCRIPTION_BYTES, "offer_issuer": "y" * MAX_ISSUER_BYTES}
    longest = an_offer(offer_paths=(PATH,) * 4, **texts).text
    assert qr.data_uri(longest).startswith("data:image/svg+xml")
    with pytest.raises(Invalid, match="do not fit"):
        qr.image(longest * 3, "png")
