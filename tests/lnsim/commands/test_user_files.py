"""Files are known by their content, read within limits, and refused with a line and without control characters."""

import gzip
import json
import lzma
import os
import zipfile

import pytest
import yaml
from typer.testing import CliRunner

from lnsim.commands.bench.payments import graph_csv
from lnsim.commands.bench.payments.network import imported
from lnsim.commands.cli import app
from lnsim.commands.importer import content, formats
from lnsim.commands.run.invocation import ScenarioSource
from lnsim.scenario import archives
from lnsim.scenario.load import load
from node.errors import Refused
from node.inputs import json_files
from node.inputs.yaml_files import parse_yaml


def sim_ln(nodes=3):
    def end(number):
        policy = {"base_fee": 0, "fee_rate_prop": 100, "cltv_expiry_delta": 80}
        return {"pubkey": "02" + f"{number:02x}" * 32, "alias": f"n{number}x"} | policy

    channels = [
        {"scid": number, "capacity_msat": 10**9, "node_1": end(number), "node_2": end(number + 1)}
        for number in range(1, nodes)
    ]
    return json.dumps({"sim_network": channels}, indent=1).encode()


LIGHTNING = [{"name": name, "implementation": "eclair", "ports": {"rest": 8_281}} for name in ("ann", "bob")]
POLAR = json.dumps({"network": {"nodes": {"lightning": LIGHTNING}}})
SCENARIO = {"duration_s": 3, "topology": {"peers": {"shops": {"count": 2}}}}


@pytest.fixture
def saved(tmp_path):
    def save(data, name="file"):
        (tmp_path / name).write_bytes(data.encode() if isinstance(data, str) else data)
        return tmp_path / name

    return save


@pytest.fixture
def zipped(tmp_path):
    def save(text, member="export.json", method=zipfile.ZIP_DEFLATED):
        with zipfile.ZipFile(tmp_path / "download", "w", method) as archive:
            archive.writestr(member, text)
        return tmp_path / "download"

    return save


@pytest.mark.parametrize("name", ["SIM.JSON", "sim", "sim.yaml", "sim.zip"])
@pytest.mark.parametrize("encode", [bytes, gzip.compress, lambda data: data.decode().encode("utf-16")])
def test_a_sim_ln_file_is_known_under_any_name(saved, name, encode):
    assert set(ScenarioSource.read(saved(encode(sim_ln()), name)).load().topology.peers) == {"n1x", "n3x"}


@pytest.mark.parametrize(
    "text",
    [yaml.dump(SCENARIO), yaml.dump(SCENARIO, default_flow_style=True), json.dumps(SCENARIO, indent="\t")],
)
def test_a_scenario_is_known_under_any_name(saved, text):
    assert ScenarioSource.read(saved(text, "mine.json")).load().topology.peers["shops"].count == 2


@pytest.mark.parametrize("member", ["export.json", "packed again/export.json"])
def test_a_polar_export_is_known_under_any_name(zipped, member):
    assert list(ScenarioSource.read(zipped(POLAR, member)).load().topology.nodes) == ["ann", "bob"]


def test_a_refusal_names_the_nodes_that_were_left_out(saved):
    with pytest.raises(Refused, match=r'no payment can be made.*Left out: "ann" \("tapd"\)'):
        ScenarioSource.read(saved(POLAR.replace("eclair", "tapd", 1)))


def test_a_pipe_is_read_once(tmp_path):
    reader, writer = os.pipe()
    os.write(writer, sim_ln())
    os.close(writer)
    done = CliRunner().invoke(app, ["import", f"/dev/fd/{reader}", str(tmp_path / "mine.yaml")])
    os.close(reader)
    assert done.exit_code == 0, done.output


def test_import_writes_what_run_runs(saved, tmp_path):
    file = saved(sim_ln(nodes=17))  # more than are kept around a named node
    assert CliRunner().invoke(app, ["import", str(file), str(tmp_path / "mine.yaml")]).exit_code == 0
    assert (tmp_path / "mine.yaml").read_text() == ScenarioSource.read(file).text


@pytest.mark.parametrize("command", ["run", "capacity", "explore"])
def test_a_graph_is_sent_to_import(saved, command):
    done = CliRunner().invoke(app, [command, str(saved('{"nodes": [], "edges": []}'))])
    assert (done.exit_code, "lnsim import" in done.stderr) == (2, True), done.output


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ('{\n "nodes": [\n  {"id": "anna",}\n ]\n}\n', "line 3: .*trailing comma"),
        ('{\r\n "edges": [\r\n  {} {}\r\n ]}', "line 3: "),
        ('// mine\n{"nodes": []}', "line 1: .*no comments"),
        ('{\n "nodes": [\n', "line 2: .*truncated"),
        ('{"nodes": [],\n "nodes": []}', '"nodes" twice'),
        ('{"nodes":' + "[" * 100_000, "nested too deeply"),
    ],
    ids=lambda value: value[:30],
)
def test_a_mistake_in_json_is_named(saved, zipped, text, words):
    for file in (saved(text), saved(text.encode("utf-16"), "wide"), zipped(text)):
        with pytest.raises(Refused, match=words):
            ScenarioSource.read(file)


@pytest.mark.parametrize("alias", ["*long", "{*long : 1}"])
def test_yaml_is_limited_by_its_expanded_text(alias):
    with pytest.raises(Refused, match="characters with aliases expanded"):
        parse_yaml(f"a: &long {'x' * 50_000}\nb: [{', '.join([alias] * 100)}]\n", "file")


@pytest.mark.parametrize(
    ("module", "limit"),
    [
        (content, "MAX_JSON_BYTES"),
        (formats, "MAX_SIM_LN_BYTES"),
        (formats, "MAX_GRAPH_VALUES"),
        (json_files, "MAX_VALUES"),
    ],
)
def test_json_is_limited_by_its_unpacked_size_and_its_values(saved, monkeypatch, module, limit):
    monkeypatch.setitem(vars(module), limit, 20)
    with pytest.raises(Refused, match="limit"):
        ScenarioSource.read(saved(gzip.compress(sim_ln())))


def test_a_zip_file_is_unpacked_within_a_limit(zipped, monkeypatch):
    with pytest.raises(Refused, match="unpacks to 16,777,217 bytes"):
        ScenarioSource.read(zipped(" " * (archives.MAX_READ_BYTES + 1)))
    with pytest.raises(Refused, match="another method"):
        ScenarioSource.read(zipped(POLAR, method=zipfile.ZIP_BZIP2))
    monkeypatch.setattr(archives, "MAX_READ_BYTES", 40)
    with pytest.raises(Refused, match="list of files"):
        ScenarioSource.read(zipped(POLAR))


@pytest.mark.parametrize(
    "text",
    [
        '"\\e]0;title\\a": 1',
        'duration_s: 1\nworkloads: [{run: "\\e[2J"}]',
        'duration_s: 1\nexpect: ["\\e[2J < 1"]',
        'duration_s: 1\ntopology: {peers: {"\\e[2J": {count: 1}}}',
        'steps: []\n"\\e[2J": 1',
    ],
)
def test_an_error_has_no_control_character(saved, text):
    file = saved(text, "\x1b]0;name\a")
    done = CliRunner().invoke(app, ["run", str(file), "--world"], color=True)
    assert (done.exit_code, "\x1b" in done.output) == (2, False), done.output
    with pytest.raises(Refused) as refusal:
        load(file)
    assert "\x1b" not in str(refusal.value)


NAMES = list(graph_csv.COLUMN_LIMITS)
ROW = ["5", "70", "9000000", "1", "1", "2", "3", "4", "5", "0", "6", "7", "8", "9", "10"]


def table(*rows, delimiter=","):
    return "".join(delimiter.join(row) + "\n" for row in rows)


@pytest.mark.parametrize(
    ("text", "note"),
    [
        (table(NAMES[::-1], ROW[::-1]), ""),
        (table(NAMES, ROW, delimiter=";"), ""),
        ("sep=;\n" + table(NAMES, [""] * 15, ROW, delimiter=";"), ""),
        (table(ROW, delimiter="\t").encode("utf-16"), ""),
        (lzma.compress(table(NAMES, ROW).encode()), ""),
        (table([name.removesuffix("_1").removesuffix("_2").upper() for name in NAMES], ROW), ""),
        (table(NAMES, ["# a comment"], ["5", "70.0", '"9,000,000"', "TRUE", *ROW[4:]]), ""),
        (table(["My graph"], NAMES, ROW), "line 1: left out"),
        (table(["alias", *NAMES], ["x", *ROW]), 'left out: "alias"'),
        (table(list("abcdefghijklmno"), ROW), "by position"),
    ],
    ids=range(10),
)
def test_a_graph_table_is_read_by_its_header(saved, capsys, text, note):
    graph = imported(saved(text))
    assert (graph.ppm.tolist(), graph.enabled.tolist()) == ([4, 9], [True, False])
    assert graph.capacity_msat[0] == 9 * 10**9
    said = capsys.readouterr().err
    assert note in said if note else not said


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        ([NAMES, ROW, ["#DIV/0!", *ROW[1:]]], 'line 3, node1: "#DIV/0!"'),
        ([["#N/A", *ROW[1:]], ROW], 'line 1, node1: "#N/A"'),
        ([NAMES, ["5", "70", "9.000", *ROW[3:]]], 'capacity_sat: "9.000"'),
        ([NAMES, ["5", "70", "9.09E+06", *ROW[3:]]], "capacity_sat: .* plain digits"),
        ([["node1", "node2", "capacity_msat", *NAMES[3:]], ROW], 'lacks capacity_sat, .*"capacity_msat"'),
        ([[*NAMES, "node1"], [*ROW, "1"]], "node1 twice"),
        ([NAMES, ROW, ROW[:-1]], "line 3: has 14 columns"),
        ([NAMES, ROW * 200], "line 2: is longer"),
    ],
)
def test_a_wrong_cell_of_a_graph_table_is_named(saved, rows, words):
    with pytest.raises(Refused, match=words):
        imported(saved(table(*rows)))
