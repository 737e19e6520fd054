"""The tables of the incident page, from the classes of the alarms."""

import importlib
import inspect

from markup import ROOT, codes, sources, table

from node.runtime.diagnosis.alarm import Alarm, Subject

TITLES = {
    Subject.CHAIN: "bitcoind and the chain",
    Subject.CLOSES: "Force closes",
    Subject.TOWERS: "Watchtowers",
    Subject.FRONTEND: "In a frontend's log and `/readyz`",
}


def kinds() -> list[type[Alarm]]:
    """Every kind of alarm, wherever it is declared, in the order of the source."""
    declared = []
    for path in sources("node"):
        if "subject=Subject." in path.read_text():
            module = importlib.import_module(".".join(path.relative_to(ROOT).with_suffix("").parts))
            declared += [kind for kind in Alarm.__subclasses__() if kind.__module__ == module.__name__]
    return declared


def alarms() -> str:
    declared, parts = kinds(), []
    assert len({kind.code for kind in declared}) == len(declared), "two kinds of alarm have one name"
    for subject in Subject:
        rows = (_row(kind) for kind in declared if kind.subject is subject)
        title = TITLES.get(subject, subject.name.capitalize())
        parts += [f"### {title}", table(("Alarm", "What it means", "What to do"), rows)]
    return "\n\n".join(parts)


def _row(kind: type[Alarm]) -> tuple[str, ...]:
    paragraphs = inspect.cleandoc(kind.__doc__ or "").split("\n\n")
    assert len(paragraphs) == 2, f"{kind.__name__}: its docstring says what it means, and then what to do"
    meaning, action = paragraphs
    if kind.blocks_readiness:
        meaning += " `/readyz` fails."
    if kind.caused_by:
        meaning += f" Hidden by {codes(cause.code for cause in kind.caused_by)}."
    return f"`{kind.code}`", meaning, action
