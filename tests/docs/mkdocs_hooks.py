"""Gives MkDocs the navigation of docs/README.md, and the files outside docs/ that the manual links to."""

import os
import re
from pathlib import Path

from mkdocs.structure.files import File

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
LINK = re.compile(r"(?<=\]\()(?!https?:)[^)\s#]+")
OUTSIDE = "repository"  # the site's folder for those files


def _uri(path):
    return str(path.relative_to(DOCS) if DOCS in path.parents else OUTSIDE / path.relative_to(ROOT))


def _targets(page, text):
    return list(dict.fromkeys((page.parent / link).resolve() for link in LINK.findall(text)))


def _entry(page):
    """A folder's README brings the pages of that folder which it lists."""
    if page.name != "README.md" or DOCS not in page.parents:
        return _uri(page)
    text = page.read_text()
    listed = [target for target in _targets(page, text) if target.parent == page.parent]
    return {text.splitlines()[0].removeprefix("# "): [_uri(each) for each in (page, *listed)]}


def on_config(config):
    index = DOCS / "README.md"
    config.nav = [{"Contents": index.name}]
    for topic, links in re.findall(r"^\| (.+?) \| (\[.*)$", index.read_text(), re.MULTILINE):
        config.nav.append({topic: [_entry(page) for page in _targets(index, links) if page.suffix == ".md"]})


def on_files(files, config):
    pages = list(DOCS.rglob("*.md"))
    for page in pages:
        for target in _targets(page, page.read_text()):
            if target.is_file() and _uri(target) not in files.src_uris:
                files.append(File.generated(config, _uri(target), abs_src_path=str(target)))
                pages += [target] * (target.suffix == ".md")


def on_page_markdown(markdown, page, **_):
    folder, site_folder = Path(page.file.abs_src_path).parent, Path(page.file.src_uri).parent
    return LINK.sub(lambda link: os.path.relpath(_uri((folder / link[0]).resolve()), site_folder), markdown)
