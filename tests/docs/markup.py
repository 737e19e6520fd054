"""What the generated pages share."""

from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).parents[2]
COMMAND = ".venv/bin/python tests/docs/generate.py"
PACKAGES = ("node", "lndapi", "tor", "lnsim")


def page(title: str, *parts: str) -> str:
    notice = f"<!-- Generated from the code by `{COMMAND}`. Do not edit. -->"
    return "\n\n".join([f"# {title}", notice, *(part.strip("\n") for part in parts if part)]) + "\n"


def table(head: tuple[str, ...], rows: Iterable[tuple[str, ...]]) -> str:
    """Empty without rows."""
    lines = [" | ".join(" ".join(cell.split()).replace("|", "\\|") for cell in row) for row in rows]
    if not lines:
        return ""
    return "\n".join(
        [f"| {' | '.join(head)} |", "|---" * len(head) + "|", *(f"| {line} |" for line in lines)]
    )


def codes(names: Iterable[str]) -> str:
    return ", ".join(f"`{name}`" for name in names)


def sources(*packages: str) -> list[Path]:
    found = (path for package in packages for path in (ROOT / package).rglob("*.py"))
    return sorted(path for path in found if "node_modules" not in path.parts)
