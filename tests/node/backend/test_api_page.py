"""docs/reference/api.md says what the calls are."""

from api_page import PAGE, page


async def test_the_page_is_what_the_code_makes_of_it():
    assert await page() == PAGE.read_text(), "python tests/node/backend/api_page.py writes it anew"
