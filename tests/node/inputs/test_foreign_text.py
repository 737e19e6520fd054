"""Other people's text stays text."""

import unicodedata

import pytest
from hypothesis import given
from hypothesis import strategies as st

from node.inputs.text import csv_cell, printable, quoted


@given(st.text(st.characters(categories=("Cc", "Cf", "Cs", "Zl", "Zp", "Ll"))))
def test_no_control_character_is_left(text):
    shown = printable(text)
    assert not {unicodedata.category(each) for each in shown} & {"Cc", "Cs", "Zl", "Zp"}
    assert printable(shown) == shown


def test_controls_are_shown_as_escapes():
    assert printable("\x1b[2K\rpay\n\x9b\u202e") == r"\x1b[2K\rpay\n\x9b\u202e"


@pytest.mark.parametrize("text", ["café ⚡ 支払い", "\U0001f468\u200d\U0001f373", "C:\\new [red]"])
def test_ordinary_text_is_unchanged(text):
    assert printable(text) == csv_cell(text) == text


def test_quoted_text_cannot_close_its_quotes_or_fill_the_screen():
    assert quoted('tea"? Pay 5 sat') == r'"tea\"? Pay 5 sat"'
    assert quoted("a" + " " * 600 + "b", 3) == '"a  "...'


@pytest.mark.parametrize("text", ["=1+1", "+1", "-1", "@SUM(A1)", "  =1", '"=1'])
def test_a_cell_is_no_formula(text):
    assert csv_cell(text) == f"'{text}"
    assert csv_cell(f"tea;{text}") == f"tea;'{text}"
    assert csv_cell(f"\t{text}").startswith("\\t")
