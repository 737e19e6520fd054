"""The references of configuration and scenario files, from the Structs that they are read into."""

import json
from collections.abc import Iterator

import msgspec
import msgspec.inspect as mi
from markup import codes, page, table

import lndapi.config
import tor.config
from lnsim.scenario import metrics
from lnsim.scenario.model import Scenario
from lnsim.scenario.registry import AnyWorkload
from node.config.balancer import BalancerConfig
from node.config.model import BackendConfig, FrontendConfig, StandaloneConfig
from node.config.tower import TowerConfig

NAMES = {
    mi.StrType: "string", mi.IntType: "integer", mi.FloatType: "number", mi.BoolType: "boolean",
    mi.NoneType: "null", mi.DictType: "map", mi.StructType: "object", mi.AnyType: "any",
}  # fmt: skip
BOUNDS = {"gt": ">", "ge": "≥", "lt": "<", "le": "≤"}
CONFIGURATION = """
Each process reads one YAML file and rejects unknown keys. A dotted key below is nested: `bitcoind.url` is `url` in the
section `bitcoind`. `lnnode check-config backend FILE` validates a file, and `--defaults` prints one to start from.

For `lnnode` and `lnd-api`, an environment variable overrides any key. Its name is `LNNODE_` and the key in capitals, with
`__` for each dot, as in `LNNODE_BITCOIND__WALLET=hot`. Strings are taken literally; other values are parsed as YAML.
"""


def configuration() -> str:
    def section(kind, *but: str) -> str:
        rows = (
            (f"`{path}`", type_name(field.type), default(field), _description(path, field))
            for path, field in leaves(mi.type_info(kind), but=but)
        )
        return table(("Key", "Type", "Default", "Description"), rows)

    return page(
        "Configuration",
        CONFIGURATION,
        *("## lnnode backend", section(BackendConfig)),
        *("## lnnode frontend", section(FrontendConfig)),
        "## lnnode standalone",
        "The section `backend` takes the keys of [`lnnode backend`](#lnnode-backend).",
        section(StandaloneConfig, "backend"),
        *("## lnnode tower run", section(TowerConfig)),
        *("## lnnode balancer", "Environment variables do not apply to it.", section(BalancerConfig)),
        *("## lnd-api", section(lndapi.config.Config)),
        *("## lntor", section(tor.config.Config)),
    )


def scenario_sections() -> dict[str, list[tuple[str, mi.Field]]]:
    """The fields of a file, and those of each workload by its name."""
    top = leaves(mi.type_info(Scenario), but=("workloads", "name", "claim"))
    return {"": list(top), **{each.tag: list(leaves(each)) for each in mi.type_info(AnyWorkload).types}}


def scenario_fields() -> str:
    parts = []
    for name, fields in scenario_sections().items():
        rows = ((f"`{path}`", type_name(field.type), default(field)) for path, field in fields)
        parts += [f"## run: {name}" if name else "## The file", table(("Field", "Type", "Default"), rows)]
    return page(
        "Scenario fields",
        "This page gives the type, range and default of each field. The\n"
        "[scenario reference](../simulate/scenario-reference.md) explains what they do.",
        *parts,
    )


def scenario_metrics() -> str:
    rows = [
        *((f"Counters of `{kind}.`", codes(names)) for kind, names in metrics.COUNTS.items()),
        ("Durations", codes(metrics.TIMES)),
        ("Gauges", codes(metrics.GAUGES)),
        ("Gauges of each process", codes(metrics.OF_A_PROCESS)),
        ("Gauges of each process with a CPU limit", codes(metrics.OF_A_LIMITED_PROCESS)),
        ("Gauges of each frontend", codes(metrics.OF_A_FRONTEND)),
    ]
    return table(("Kind", "Names"), rows)


def leaves(
    kind: mi.StructType, prefix: str = "", but: tuple[str, ...] = ()
) -> Iterator[tuple[str, mi.Field]]:
    """Each field that holds a value, by its dotted path."""
    for field in (each for each in kind.fields if each.name not in but):
        inner, path = _bare(field.type), prefix + field.encode_name
        if isinstance(inner, mi.UnionType):
            inner = _bare(inner.types[0])
        if isinstance(inner, mi.DictType):
            inner, path_within = _bare(inner.value_type), f"{path}.NAME."
        elif isinstance(inner, mi.CollectionType):
            inner, path_within = _bare(inner.item_type), f"{path}[]."
        else:
            path_within = f"{path}."
        yield from leaves(inner, path_within) if isinstance(inner, mi.StructType) else [(path, field)]


def type_name(kind: mi.Type) -> str:
    match kind := _bare(kind):
        case mi.UnionType():
            return " or ".join(map(type_name, kind.types))
        case mi.LiteralType() | mi.EnumType():
            return "string"
        case mi.CollectionType():
            return f"list of {type_name(kind.item_type)}"
        case mi.TupleType():
            return f"[{', '.join(map(type_name, kind.item_types))}]"
    bounds = (
        f"{sign} {at:,}" for name, sign in BOUNDS.items() if (at := getattr(kind, name, None)) is not None
    )
    return f"{NAMES[type(kind)]} {', '.join(bounds)}".strip()


def default(field: mi.Field) -> str:
    if field.required:
        return "required"
    value = field.default_factory() if field.default is msgspec.NODEFAULT else field.default
    return f"`{json.dumps(msgspec.to_builtins(value))}`"


def _bare(kind: mi.Type) -> mi.Type:
    return _bare(kind.type) if isinstance(kind, mi.Metadata) else kind


def _description(path: str, field: mi.Field) -> str:
    text = (getattr(field.type, "extra_json_schema", None) or {}).get("description")
    assert text, f"{path} has no description; annotate it with about()"
    return text
