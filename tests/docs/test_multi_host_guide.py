"""The multi-host guide counts its own steps truly, and no guide lets a failed `render` reach a live file."""

import re

from markup import ROOT

GUIDES = ROOT / "docs" / "operate"


def section(heading: str, page: str = "multi-host.md") -> str:
    return (GUIDES / page).read_text().split(f"## {heading}\n")[1].split("\n## ")[0]


def commands(text: str) -> list[str]:
    blocks = re.findall(r"^```sh\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    return [line for block in blocks for line in block.splitlines() if not line.startswith("#")]


def counted(heading: str) -> tuple[int, int, int]:
    lines = commands(section(heading))
    return (
        len(lines),
        sum(">> /etc" in each for each in lines),
        sum(each.startswith("ssh ") for each in lines),
    )


def test_the_counts_include_the_prerequisites():
    table = re.findall(
        r"^\| .* \| (\d+) \| (\d+) \| (\d+) \|$", (GUIDES / "multi-host.md").read_text(), re.MULTILINE
    )
    packages, bitcoind, database, cluster, total = (tuple(map(int, row)) for row in table)
    prose, apt = section("Install the packages").split("| Hosts |")
    hosts = [len(re.findall(r"`\w+`", text)) for text in (prose, "".join(re.findall(r"\n\|[^|]*", apt)))]
    assert packages == (hosts[0] * len(commands(section("Install", "single-host.md"))) + hosts[1], 0, 0)
    assert (database, cluster) == (counted("Prepare PostgreSQL"), counted("Start the cluster"))
    assert total == tuple(map(sum, zip(packages, bitcoind, database, cluster, strict=True)))


def test_no_guide_pipes_render_anywhere():
    lines = [
        line for page in GUIDES.glob("*.md") for line in commands(page.read_text()) if "lnnode render" in line
    ]
    assert lines
    assert [each for each in lines if re.search(r"lnnode render [^&]*[|>]", each)] == []
