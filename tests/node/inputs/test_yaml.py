"""YAML as people write and save it, through the loaders of all four programs."""

import codecs
import json

import pytest

import lndapi.config
import tor.config
import tor.errors
from lnsim.scenario.load import load as load_scenario
from node.config.loading import load
from node.config.model import BackendConfig
from node.errors import Invalid, Refused
from node.inputs.files import MAX_TEXT_BYTES
from node.inputs.yaml_files import parse_yaml

REFUSED = (Refused, tor.errors.PermanentError)
SAMPLES = {
    "lnnode": "alias: café ⚡\nbitcoind: {user: u}\n",
    "lnd-api": "directory: /srv/café\n",
    "lntor": "control:\n  password: café\n",
    "lnsim": "# Cafés pay.\nduration_s: 5\ntopology:\n  peers: {shops: {count: 2, channels: {}}}\n",
}
READERS = {
    "lnnode": lambda path: load(BackendConfig, path, {}),
    "lnd-api": lambda path: load(lndapi.config.Config, path, {}),
    "lntor": tor.config.load,
    "lnsim": load_scenario,
}
programs = pytest.mark.parametrize("program", SAMPLES)


@pytest.fixture
def read(tmp_path):
    def reading(program, data):
        path = tmp_path / "mine.yaml"
        path.write_bytes(data if isinstance(data, bytes) else data.encode())
        return READERS[program](path)

    return reading


@pytest.fixture
def backend(read):
    return lambda text: read("lnnode", f"bitcoind: {{user: u}}\n{text}\n")


@programs
def test_a_file_means_the_same_however_it_is_saved(read, program):
    text = SAMPLES[program]
    for saved in (
        codecs.BOM_UTF8 + text.encode(),
        text.encode("utf-16"),
        text.replace("\n", "\r\n"),
        f"\n{text}\n\n",
        f"---\n{text}...\n",
        f"%YAML 1.2\n---\n{text}---\n",
    ):
        assert read(program, saved) == read(program, text)


@programs
@pytest.mark.parametrize(
    ("before", "says"),
    [
        (b"x:\n  y:\n    z: 1\n    'z': 2\n", 'line 4: duplicate key "z", which is also on line 3'),
        (b"```yaml\n", "code fence"),
        ("x:\xa01\n".encode(), "line 1 has a no-break space"),
        (b"x: 1\n---\n", "second YAML document"),
        (b"x:\n\ty: 1\n", "line 2: .*tab"),
        ("x:\n\xa0\xa0y: 1\n".encode(), "line 2: .*no-break space"),
        (b"\n# caf\xe9\n", "line 2: is not UTF-8"),
        (b"x: \x1b\n", "line 1: has a control character"),
        (b"x: " + b"[" * 600, "deeper than 32"),
        (b"x: &x [*x]\n", "deeper than 32"),
        (b"x: [&a 1" + b", *a" * 1_001 + b"]\n", "1000 aliases"),
        (b"#" * MAX_TEXT_BYTES, "larger than"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_mistake_is_named(read, program, before, says):
    with pytest.raises(REFUSED, match=rf"mine\.yaml.*{says}"):
        read(program, before + SAMPLES[program].encode())


def test_aliases_cannot_multiply_without_bound():
    lines = [f"k{n + 1}: &k{n + 1} [{f'*k{n}, ' * 10}]" for n in range(9)]
    with pytest.raises(Invalid, match="aliases expanded"):
        parse_yaml("\n".join(["k0: &k0 x", *lines]), "file")


def test_merged_keys_may_be_overridden():
    raw = parse_yaml("a: &a {x: 1, y: 2}\nb: &b {x: 3, z: 4}\nc: {y: 5, <<: [*a, *b]}", "file")
    assert raw["c"] == {"x": 1, "y": 5, "z": 4}


def test_a_value_is_read_by_the_type_of_its_field(backend):
    config = backend("alias: no\nreconnect: no\ncolor: 123e45\napi_password: 12:30\nlease_s: 1e1\ntor:")
    assert (config.alias, config.reconnect, config.color) == ("no", False, "123e45")
    assert (config.api_password, config.lease_s, type(config.alias)) == ("12:30", 10, str)
    fees = backend("fees:\n  base_msat: 1,500\n  ppm: 1_000\n  cltv_delta: 080").fees
    assert (fees.base_msat, fees.ppm, fees.cltv_delta) == (1_500, 1_000, 80)
    assert backend(f"alias: {json.dumps('🦄')}").alias == "🦄"


def test_scenarios_take_amounts_and_the_nodes_settings(read):
    scenario = read(
        "lnsim",
        "duration_s: 5\ntopology:\n  cluster: {backend: {alias: no, reconnect: off, fees: {base_msat: 2sat}}}\n"
        "  peers: {no: {count: 2, channels: {capacity_sat: 0.02btc}}}\n"
        "workloads: [{run: payments, payers: [no], payees: [hub], rate_per_s: 2, amount_msat: [1sat, 5k]}]",
    )
    assert scenario.topology.cluster.backend == {
        "alias": "no",
        "reconnect": False,
        "fees": {"base_msat": 2_000},
    }
    assert scenario.topology.peers["no"].channels.capacity_sat == 2_000_000
    assert scenario.workloads[0].amount_msat == (1_000, 5_000)


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("fees: {ppm: 0100}", "fees.ppm: 0100 could mean 100 or, in octal, 64"),
        ("lease_s: '2.5'", "lease_s: 2.5 is in quotes"),
        ("lease_s: 1:30", "lease_s: .*base 60"),
        ("alias: 2026-13-45", "alias: .*date.*quotes"),
        ("fees: {base_msat: 50.000}", "fees.base_msat: .*50 sat or 50 msat"),
        ("fees: {base_msat: 1,000}", "line 2: .*a comma ends the value"),
        ("names: [1,000]", "line 2: .*a comma ends the value"),
        ("alias: " + "⚡" * 12, "alias: has 36 bytes"),
    ],
)
def test_an_ambiguous_value_is_refused(backend, text, says):
    with pytest.raises(Refused, match=says):
        backend(text)


@pytest.mark.parametrize(
    "secret",
    [
        *("7531", "0x7531", "75.31", "!7531", "*7531", "&7531", "#7531", "@7531", "%7531"),
        *("|7531", "[7531]", "{7531}", "75: 7531"),
        *('"7531', '"\\q7531"', "'75'7531", "!!int x7531", "0b_"),
    ],
)
def test_a_secret_that_needs_quotes_says_so_and_is_not_shown(backend, secret):
    with pytest.raises(Refused) as refused:
        backend(f"api_password: {secret}")
    said = str(refused.value).partition("mine.yaml")[2]
    assert "quotes" in said
    assert "7531" not in said


@pytest.mark.parametrize("pair", ["password: half,hush", "password:hush"])
def test_a_secret_that_falls_apart_between_braces_is_not_shown(backend, pair):
    with pytest.raises(Refused, match="quotes") as refused:
        backend(f"web: {{{pair}}}")
    assert "hush" not in str(refused.value)
