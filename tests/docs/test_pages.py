"""Whatever a hand-written page names exists: links, files, tests, commands, settings."""

import re
import tomllib
from pathlib import Path

import pytest
import typer.main
import yaml
from fences import FENCE, fences
from field_pages import scenario_sections
from generate import markdown_files
from markup import PACKAGES, ROOT, sources

import lnsim.commands.bench.command
import lnsim.commands.cli
import node.cli
import tor.cli
import tor.config
from node.backend.store.store import SCHEMA_VERSION
from node.channel import deadlines
from node.config import loading

DOCS = ROOT / "docs"
PAGES = {path: path.read_text() for path in markdown_files()}
MAX_README_LINES = 120
TERMS = {
    "operate/force-closes.md": (
        "force close",
        "CPFP",
        "RBF",
        "sweep",
        "breach",
        "UTXO",
        "replacement cycling",
    ),
    "operate/backup-recovery.md": ("static channel backup", "SCB", "peer storage", "channel_reestablish"),
    "operate/routing-fees.md": ("routing policy", "inbound fee"),
    "operate/security.md": ("jamming", "reputation", "DoS", "round-robin"),
    "operate/database.md": ("fenced", "lease"),
    "features.md": ("MPP", "hold invoice", "watchtower", "zero-conf"),
    "reference/api.md": ("idempotency key", "HTLC interceptor"),
    "develop/architecture.md": ("payment circuit", "heartbeat"),
    "develop/mutation-testing.md": ("mutation testing", "in-sample"),
    "simulate/deterministic-simulation.md": ("deterministic simulation", "shrinks"),
}


def found_in_pages(pattern: str) -> list[tuple[Path, str]]:
    return [(path, each) for path, text in PAGES.items() for each in re.findall(pattern, text)]


def anchors(page: Path) -> set[str]:
    headings = re.findall(r"^#+ (.*)$", FENCE.sub("", PAGES[page]), re.MULTILINE)
    return {re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings}


def links() -> list[tuple[Path, Path, str]]:
    """The page, the file that it links to, and the anchor."""
    parts = ((page, *link.partition("#")) for page, link in found_in_pages(r"\]\((?!https?:)([^)\s]+)\)"))
    return [
        (page, (page.parent / file).resolve() if file else page, anchor) for page, file, _, anchor in parts
    ]


def test_every_link_leads_somewhere():
    broken = [
        (page.name, target.name, anchor)
        for page, target, anchor in links()
        if not target.exists() or (anchor and anchor not in anchors(target))
    ]
    assert broken == []


def test_every_page_is_linked_from_another():
    linked = {target for page, target, _ in links() if target != page}
    assert [page for page in PAGES if page not in {*linked, ROOT / "README.md"}] == []


def test_the_files_that_pages_name_exist():
    named = found_in_pages(r"`((?:node|lnsim|lndapi|tor|tests|deploy|scenarios|docs)/[\w./@-]+)[`:]")
    assert [(page.name, path) for page, path in named if not (ROOT / path).exists()] == []


def test_the_pages_that_code_names_exist():
    files = [*sources(*PACKAGES, "tests"), *(ROOT / "deploy").glob("*/*"), ROOT / "tox.ini"]
    named = [
        (path.name, page) for path in files for page in re.findall(r"\bdocs/[\w/-]+\.md", path.read_text())
    ]
    assert [(name, page) for name, page in named if not (ROOT / page).exists()] == []


def test_the_tests_that_pages_name_exist():
    written = {
        name for path in sources("tests") for name in re.findall(r"def (test_\w+)\(", path.read_text())
    }
    assert [
        (page.name, name) for page, name in found_in_pages(r"[`:](test_\w+)`") if name not in written
    ] == []


def test_no_page_cites_a_document_that_a_clone_lacks():
    assert found_in_pages(r"\bDESIGN\b|\b[Tt]he design\b|analysis that this project began with") == []


def test_commands_and_options_exist():
    apps = {"lnnode": node.cli.app, "lnsim": lnsim.commands.cli.app, "lntor": tor.cli.app}
    programs = {name: typer.main.get_command(app) for name, app in apps.items()}
    programs["lnsim"].commands["bench"] = typer.main.get_command(lnsim.commands.bench.command.app)
    lines = found_in_pages(r"`((?:lnnode|lnsim|lntor) [^`\n]+)`")
    for page, text in PAGES.items():
        for block in (each.text for each in fences(text) if each.language == "sh"):
            lines += [
                (page, line)
                for line in re.findall(r"(?m)(?:^|\(|until )((?:lnnode|lnsim|lntor) [^\n|#$)]+)", block)
            ]
    wrong = []
    for page, line in lines:
        name, *words = line.split()
        command = programs[name]
        while words and words[0] in getattr(command, "commands", {}):
            command = command.commands[words.pop(0)]
        flags = {"--help", *(flag for each in command.params for flag in (*each.opts, *each.secondary_opts))}
        is_unknown = command is programs[name] and words[0][0].islower()
        if is_unknown or any(word.startswith("--") and word not in flags for word in words):
            wrong.append((page.name, line))
    assert len(lines) > 100
    assert wrong == []


@pytest.mark.parametrize("page", ["manual-setup.md", "tor.md", "watchtowers.md"])
def test_the_configurations_of_a_guide_are_valid(page, tmp_path):
    files = [each for each in fences(PAGES[DOCS / "operate" / page]) if each.title]
    assert files
    for each in files:
        path = tmp_path / each.title
        path.write_text(each.text)
        if path.stem == "tor":
            tor.config.load(path)
        else:
            loading.load(loading.KINDS[path.stem], path, {})


def test_every_workload_and_scenario_field_is_explained():
    text = PAGES[DOCS / "simulate" / "scenario-reference.md"]
    words = set(re.findall(r"\w+", " ".join(re.findall(r"`([^`\n]+)`", FENCE.sub("", text)))))
    sections = scenario_sections()
    names = {*sections, *(field.encode_name for fields in sections.values() for _, field in fields)}
    assert sorted(names - words - {""}) == []


def test_every_htlc_deadline_is_listed():
    text = PAGES[DOCS / "reference" / "htlc-deadlines.md"]
    steps = {"CLOSE_BLOCKS"}  # only a term of the others
    assert [
        name for name in vars(deadlines).keys() - steps if name.isupper() and f"{name}-->" not in text
    ] == []


def test_every_prometheus_alert_has_a_response():
    (group,) = yaml.safe_load((ROOT / "deploy" / "prometheus" / "alerts.yml").read_text())["groups"]
    text = PAGES[DOCS / "operate" / "monitoring.md"]
    assert [rule["alert"] for rule in group["rules"] if rule["alert"] not in text] == []


def test_the_changelog_begins_with_this_version_and_its_schema():
    version = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["version"]
    newest = PAGES[ROOT / "CHANGELOG.md"].split("\n## ")[1]
    assert newest.startswith(f"{version} ")
    assert set(re.findall(r"schema (\d+)", newest)) <= {str(SCHEMA_VERSION)}


def test_the_readme_is_short_and_takes_its_figures_from_the_benchmarks():
    readme = PAGES[ROOT / "README.md"]
    assert len(readme.splitlines()) <= MAX_README_LINES
    figures = re.search(r"## Performance\n.*?((?:^\|[^\n]*\n)+)", readme, re.DOTALL | re.MULTILINE)[1]
    assert figures in PAGES[DOCS / "benchmarks.md"]


def test_the_readme_starts_a_node_with_the_commands_that_the_cluster_tests_run():
    """tests/cluster/test_single_host.py follows that section of the guide, as root and under systemd."""
    (block,) = (fence.text for fence in fences(PAGES[ROOT / "README.md"]) if fence.language == "console")
    guide = PAGES[DOCS / "operate" / "single-host.md"].split("## Start the node")[1].split("\n## ")[0]
    lines = [line.removeprefix("# ") for line in block.splitlines()]
    assert len(lines) == 3
    assert "\n".join(lines) in guide


@pytest.mark.parametrize("page", TERMS)
def test_a_search_finds_the_standard_terms(page):
    text = " ".join(PAGES[DOCS / page].lower().split())
    assert [term for term in TERMS[page] if term.lower() not in text] == []
