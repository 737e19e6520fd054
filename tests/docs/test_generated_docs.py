"""What the docs take from the code is up to date."""

import pytest
from generate import PAGES, REFERENCE, markdown_files, of_a_running_backend, refreshed
from markup import COMMAND, ROOT

from node.channel import deadlines

STALE = f"out of date; run `{COMMAND}` and commit the result"


@pytest.mark.parametrize("name", PAGES)
def test_a_reference_page_is_current(name):
    assert (REFERENCE / name).read_text() == PAGES[name](), STALE


async def test_the_metrics_page_is_current():
    for name, text in (await of_a_running_backend()).items():
        assert (REFERENCE / name).read_text() == text, f"{name} is {STALE}"


def test_numbers_and_blocks_in_hand_written_pages_are_current():
    for path in markdown_files():
        assert path.read_text() == refreshed(path.read_text()), f"{path.relative_to(ROOT)} is {STALE}"


def test_a_stale_number_is_corrected():
    text = "7<!--MIN_FINAL_BLOCKS--> blocks, 1,000<!--backend.lease_s*60--> s"
    assert (
        refreshed(text)
        == f"{deadlines.MIN_FINAL_BLOCKS}<!--MIN_FINAL_BLOCKS--> blocks, 600<!--backend.lease_s*60--> s"
    )
