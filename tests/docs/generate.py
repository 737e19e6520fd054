"""Regenerates everything in the docs that comes from the code: `python tests/docs/generate.py`.

That is the pages of docs/reference/, the blocks between `<!-- generated: NAME -->` and `<!-- end -->`, and the numbers
that inline_numbers.py describes.
"""

import asyncio
import re
import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))
sys.path.append(str(Path(__file__).parents[1] / "support"))

import api_page
import cli_page
import code_pages
import every_call
import field_pages
import incidents_page
import lnd_page
import python_page
import telemetry_pages
import waits_page
from inline_numbers import with_current_numbers
from markup import ROOT

from node.config.model import LogConfig
from node.runtime import logs

REFERENCE = ROOT / "docs" / "reference"
PAGES = {
    "api.md": api_page.api,
    "cli.md": cli_page.cli,
    "configuration.md": field_pages.configuration,
    "error-codes.md": code_pages.error_codes,
    "log-events.md": telemetry_pages.log_events,
    "lnd-api-calls.md": lnd_page.calls,
    "openapi.json": api_page.openapi_document,
    "python-api.md": python_page.python_api,
    "scenario-fields.md": field_pages.scenario_fields,
    "waits.md": waits_page.waits,
}
BLOCKS = {
    "alarms": incidents_page.alarms,
    "decisions": code_pages.decisions,
    "feature bits": code_pages.feature_bits,
    "layers": code_pages.layers,
    "stages": code_pages.stages,
    "scenario library": code_pages.scenario_library,
    "scenario metrics": field_pages.scenario_metrics,
}
BLOCK = re.compile(r"(<!-- generated: ([\w ]+) -->\n).*?(?=<!-- end -->)", re.DOTALL)


def markdown_files() -> list[Path]:
    places = ("*.md", "docs/**/*.md", "scenarios/*.md", "tests/releases/*.md")
    return sorted(path for place in places for path in ROOT.glob(place))


async def of_a_running_backend() -> dict[str, str]:
    async with every_call.busy_backend() as road:
        await every_call.responses(road)
        return {"metrics.md": telemetry_pages.metrics(road.bench.backend)}


def refreshed(text: str) -> str:
    """A hand-written page with its generated blocks and numbers up to date."""
    return with_current_numbers(BLOCK.sub(lambda found: f"{found[1]}{BLOCKS[found[2]]()}\n", text))


def main() -> None:
    with logs.for_a_while(LogConfig(level="critical")):
        pages = asyncio.run(of_a_running_backend()) | {name: make() for name, make in PAGES.items()}
    for name, text in pages.items():
        (REFERENCE / name).write_text(text)
    for path in markdown_files():
        path.write_text(refreshed(path.read_text()))


if __name__ == "__main__":
    main()
