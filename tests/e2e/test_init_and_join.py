"""`lnnode init` and `lnnode join` without root and without systemd; tests/cluster has them with both."""

import contextlib
import re
import shlex
import shutil
import subprocess

import pytest
import yaml
from installed_host import BIN, PORT, Place, Terminal, lnnode, running, start
from missing import installed
from ports import free_port
from typer.testing import CliRunner

from node.backend.store.identity import backup_secret
from node.channel.static_backup import pack
from node.cli import app
from node.config.loading import load_backend
from node.config.scope import named_in
from node.crypto.mnemonic import seed_of, words_of
from node.errors import Refused
from node.install.words import ASKED_WORDS
from node.install.words import listed as in_columns

pytestmark = pytest.mark.e2e

PASSWORD = "0123 #x: y"  # YAML would make something else of it


@pytest.fixture(scope="module")
def bitcoin_dir(tmp_path_factory):
    """The data directory of a bitcoind, which the embedded chain plays."""
    directory, port = tmp_path_factory.mktemp("bitcoin"), free_port()
    (directory / "bitcoin.conf").write_text(f"regtest=1\n[regtest]\nrpcport={port}\n")
    (directory / "regtest").mkdir()
    (directory / "regtest" / ".cookie").write_text(f"rpc:{PASSWORD}")
    argv = ["--datadir", directory / "chain", "--rpc-port", port, "--zmq-port", free_port()]
    with running(
        BIN / "lnsim",
        "chain",
        *map(str, argv),
        "--rpcuser",
        "rpc",
        "--rpcpassword",
        PASSWORD,
        ready="rpc_url",
    ):
        yield directory


@pytest.fixture
def host(tmp_path_factory, bitcoin_dir):
    return lambda: Place(tmp_path_factory.mktemp("h") / "n", bitcoin_dir)


def token_in(printed: str) -> str:
    return re.search(r"lnjoin1\.\S+", printed)[0]


def test_a_node_from_nothing_and_a_frontend_that_is_removed_and_joins_again(host):
    first, second = host(), host()
    printed = first.init("--alias", "no", "--announce", first.address, "--wallet", "first")
    assert "created the wallet 'first'" in printed
    assert "Peers may open channels from 100,000 sat" in printed
    assert {path.stat().st_mode & 0o777 for path in first.files()} == {0o600}
    before = first.files()
    assert before[first.seed].decode().strip() not in printed
    with start(printed, "backend"), start(printed, "frontend"):
        assert "No unit was installed" not in first.init("--alias", "no"), "both run already"
        assert first.files() == before

        flags = ("--name", "other", "--listen", second.address)
        with pytest.raises(Refused, match=r"taken|already"):
            second.join(
                token_in(printed), "--name", next(first.directory.glob("frontends/*")).name, *flags[2:]
            )
        joined = second.join(token_in(printed), *flags)
        assert "has joined with this token" in second.join(token_in(printed), *flags, "--no-start")
        fresh = lnnode("token", "--role", "frontend", "--config", first.config)
        with pytest.raises(Refused, match="the token is still unused"):
            second.join(token_in(fresh), *flags)
        with start(joined, "frontend"):
            said = lnnode("doctor", first.config, "--cluster")
            assert f"ok    other: BOLT 8 handshake at {second.address}:{PORT}" in said
            assert f"ok    announced: BOLT 8 handshake at {first.address}:{PORT}" in said

        lnnode("remove", "other", "--config", first.config)
        said = CliRunner().invoke(app, ["doctor", str(second.directory / "frontend-other.yaml")])
        assert (said.exit_code, "its certificate is revoked" in said.output) == (1, True)
        assert "other serves peers" in second.join(token_in(fresh), *flags)


def test_a_standby_gets_the_seed_and_the_settings(host, postgres):
    first, second, url = host(), host(), postgres.database()
    printed = first.init("--database", url, "--frontends", 0, "--name", "one", "--alias", "pair")
    with start(printed, "backend"):
        with pytest.raises(Refused, match=r"holds the node .* `lnnode join`"):
            second.init("--database", url)
        assert not second.directory.exists()
        token = token_in(lnnode("token", "--role", "standby", "--yes", "--config", first.config))
        joined = second.join(token, "--name", "two")
    assert "the standby is ready to take over" in joined
    assert "--standby" in joined
    assert second.seed.read_bytes() == first.seed.read_bytes()
    assert yaml.safe_load(second.config.read_text())["database"] == url
    assert [named_in(load_backend(place.config, {})) for place in (first, second)] == [{}, {}]
    assert lnnode("config", "get", "alias", "--config", second.config) == "pair\n"
    assert lnnode("config", "get", "admission.min_channel_sat", "--config", second.config) == "100000\n"


def test_a_seed_is_never_overwritten_or_replaced(host, tmp_path):
    place, saved, other = host(), tmp_path / "saved", tmp_path / "other"
    saved.write_text("AB" * 32 + "\r\n")
    other.write_text("cd" * 32)
    place.init("--seed", saved, "--no-start")
    before = place.files()
    assert before[place.seed] == b"ab" * 32 + b"\n"
    with pytest.raises(Refused, match="never overwritten"):
        place.init("--seed", other)
    with pytest.raises(Refused, match="exists with another alias, database"):
        place.init("--alias", "new", "--database", "postgresql:///x")
    assert place.files() == before

    place.seed.unlink()
    with pytest.raises(Refused, match="is missing; give this node's seed"):
        place.init()
    place.config.unlink()
    (place.directory / "channels.backup").touch()
    with pytest.raises(Refused, match="the data of a node, but no seed"):
        place.init()
    with pytest.raises(Refused, match="name its wallet"):
        place.init("--seed", saved)
    assert not place.seed.exists()


@pytest.mark.parametrize(
    ("flags", "says"),
    [
        (["--network", "signet"], "found no running bitcoind on signet"),
        (["--bitcoind-user", "rpc", "--bitcoind-password", "hunter2"], "refuses our credentials"),
        (["--bitcoind-url", "http://rpc:hunter2@127.0.0.1:1"], "holds credentials"),
        (["--bitcoind-url", "127.0.0.1"], "is not a URL"),
        (["--database", "mysql://rpc:hunter2@127.0.0.1/x"], "is not a PostgreSQL URL"),
        (["--balancer", "10.0.0.5:9735"], "--balancer: .* without a port"),
        (["--alias", "x" * 33], "alias"),
        (["--announce", "203.0.113.7:port"], "announce_addresses"),
        (["--name", "a/b"], "is not a member name"),
    ],
)
def test_a_wrong_flag_creates_nothing(host, flags, says):
    place = host()
    with pytest.raises(Refused, match=says) as refusal:
        place.init(*flags)
    assert "hunter2" not in str(refusal.value)
    assert not place.directory.exists()


def test_at_a_terminal_it_asks_for_what_it_cannot_find_and_has_the_words_confirmed(
    host, bitcoin_dir, tmp_path
):
    place = host()
    port = (bitcoin_dir / "bitcoin.conf").read_text().rpartition("=")[2].strip()
    flags = (*place.flags, "--frontends", 0, "--bitcoin-dir", tmp_path, "--no-start")
    with Terminal("init", *flags) as terminal:
        terminal.answer("PORT: ", f"http://127.0.0.1:{port}")
        terminal.answer("RPC user.*: ", "rpc")
        terminal.answer("for rpc: ", PASSWORD)
        listed = terminal.answer("hide them: ", "")
        words = dict(re.findall(r"(\d+)\. (\w+)", listed))
        terminal.answer(r"Word \d+: ", "wrong")
        for _ in range(ASKED_WORDS):
            (position,) = re.findall(r"Word (\d+): $", terminal.until(r"Word \d+: "))
            assert not place.seed.exists()
            terminal.type(words[position])
    assert terminal.status == 0, terminal.shown
    assert "check your copy" in terminal.shown
    assert PASSWORD not in terminal.shown
    assert seed_of(" ".join(words[str(n)] for n in range(1, 25))).hex() == place.seed.read_text().strip()
    assert yaml.safe_load(place.config.read_text())["bitcoind"]["password"] == PASSWORD


def test_words_that_are_not_confirmed_create_no_node(host):
    place = host()
    with Terminal("init", *place.init_flags, "--no-start") as terminal:
        terminal.answer("hide them: ", "")
        terminal.answer(r"Word \d+: ", "\x04")
    assert (terminal.status, "discard these words" in terminal.shown) == (2, True)
    assert not place.seed.exists()
    assert not place.config.exists()


def test_a_script_gets_the_built_in_wallet_and_no_words_in_its_output(host, tmp_path):
    place, out = host(), tmp_path / "words"
    printed = place.init("--no-start")
    settings = yaml.safe_load(place.config.read_text())
    assert ("wallet" not in settings["bitcoind"], settings["wallet"]["birthday_height"] > 0) == (True, True)
    with pytest.raises(Refused, match="only at a terminal"):
        lnnode("words", place.config)
    printed += lnnode("words", place.config, "--out", out)
    assert out.stat().st_mode & 0o777 == 0o600
    assert seed_of(out.read_text()).hex() == place.seed.read_text().strip()
    assert "recovery words (bip 39)" not in printed.lower()
    assert out.read_text().strip() not in printed


def test_a_seed_file_takes_up_a_restored_wallet_of_bitcoind_as_before(host, tmp_path):
    (saved := tmp_path / "saved").write_text("ef" * 32)
    host().init("--wallet", "lnnode", "--no-start")
    for flags, wallet in (((), "lnnode"), (("--builtin-wallet",), None)):
        place = host()
        place.init("--seed", saved, "--no-start", *flags)
        assert yaml.safe_load(place.config.read_text())["bitcoind"].get("wallet") == wallet


def test_recover_writes_nothing_before_words_and_backup_fit(host, tmp_path):
    place, words, backup = host(), tmp_path / "words", tmp_path / "channels.backup"
    good = " ".join(words_of(b"a" * 32))
    backup.write_bytes(pack(backup_secret(b"b" * 32), 1, ()))
    for text, flags, says in (
        (f"abandn {good.partition(' ')[2]}", (), 'word 1, "abandn", .* the nearest is "abandon"'),
        (good, ("--backup", backup), "of another seed"),
        (good, ("--birthday", 20_240_101), "above bitcoind's best block"),
    ):
        words.write_text(text)
        with pytest.raises(Refused, match=says):
            lnnode("recover", "--words-file", words, *place.init_flags, *flags)
    assert not place.directory.exists()
    place.init("--no-start")
    before = place.files()
    with pytest.raises(Refused, match="never overwritten"):
        lnnode("recover", "--words-file", words, *place.init_flags)
    with pytest.raises(Refused, match="alias: only for setting a node up"):
        lnnode("recover", place.config, "--alias", "x")
    assert place.files() == before


def test_recover_does_not_trust_a_birthday_that_was_written_for_another_seed(host, tmp_path):
    place, words = host(), tmp_path / "words"
    words.write_text(" ".join(words_of(b"c" * 32)))
    place.init("--no-start")
    place.seed.unlink()
    printed = lnnode("recover", place.config, "--words-file", words)
    assert "repeat this command without the words, and with --birthday 0" in printed
    printed = lnnode("recover", "--words-file", words, *place.init_flags)
    with start(printed, "backend"):
        assert "birthday at block 0" in lnnode("wallet", "--config", place.config)


def test_a_seed_file_does_not_get_the_birthday_of_another_seed(host, tmp_path):
    place = host()
    (saved := tmp_path / "saved").write_text("d1" * 32)
    place.init("--no-start")
    place.seed.unlink()
    with start(place.init("--seed", saved, "--frontends", 0), "backend"):
        assert "birthday at block 0" in lnnode("wallet", "--config", place.config)


def test_recover_at_a_terminal_asks_again_for_a_mistyped_word(host):
    place, words = host(), words_of(bytes(32))
    with Terminal("recover", "--words", *place.init_flags, "--no-start") as terminal:
        terminal.answer("Word 1: ", "abandon abandon abondon abandon")
        assert 'word 3, "abondon"' in terminal.answer("Word 3: ", " ".join(words[2:]))
    assert terminal.status == 0, terminal.shown
    assert place.seed.read_text().strip() == "00" * 32


def test_the_words_can_be_typed_in_the_columns_in_which_they_were_shown(tmp_path):
    words, keys = words_of(bytes(range(32))), tmp_path / "keys.json"
    first, *rows = in_columns(words).splitlines()
    with Terminal("export-keys", keys, "--words", "--network", "regtest") as terminal:
        for row in (first.replace(words[6], "qqqq"), *rows):
            terminal.answer(r"Word \d+: ", row)
        terminal.answer("Word 7: ", first)
    assert (terminal.status, keys.exists()) == (0, True), terminal.shown


def test_recovery_onto_the_surviving_database_keeps_the_settings_and_sets_up_a_frontend(
    host, postgres, tmp_path
):
    place, words, database = host(), tmp_path / "words", ("--database", postgres.database())
    place.init(*database, "--alias", "mynode", "--announce", place.address)
    lnnode("words", place.config, "--out", words)
    shutil.rmtree(place.directory)
    printed = lnnode("recover", "--words-file", words, *place.init_flags, *database)
    assert ("serves peers" in printed, "announces no address" in printed) == (True, False), printed
    assert "0 channels lost" not in printed
    assert lnnode("config", "get", "alias", "--config", place.config) == "mynode\n"


def test_recovery_beside_a_frontend_that_was_started_by_hand_ends_and_asks_for_its_restart(host, tmp_path):
    place, words = host(), tmp_path / "words"
    printed = place.init()
    lnnode("words", place.config, "--out", words)
    with contextlib.ExitStack() as stack:
        with start(printed, "backend"):
            stack.enter_context(start(printed, "frontend"))
        for path in place.directory.iterdir():
            if not path.name.startswith("frontend"):
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        printed = lnnode("recover", "--words-file", words, *place.init_flags, "--wait", 60)
    assert "restart it with" in printed.splitlines()[-1]


def test_a_balancer_follows_frontends_that_share_a_token_and_a_host_name(host):
    installed("haproxy")
    first, balancer, edges = host(), host(), (host(), host())
    flags = ("--config", first.config)
    with start(first.init("--frontends", 0), "backend"):
        token = token_in(lnnode("token", "--role", "balancer", *flags))
        printed = balancer.join(token, "--listen", balancer.address)
        token = token_in(lnnode("token", "--max-members", 2, "--subnet", "127.0.0.0/8", *flags))
        joined = [each.join(token, "--listen", each.address, "--no-start") for each in edges]
        names = [re.search(r"joined the node \w+ as (\S+)", each)[1] for each in joined]
        assert [each.rpartition("-")[2] for each in names] == ["1", "2"]
        lnnode("remove", names[0], *flags)
        assert f"as {names[0]}" in edges[0].join(token, "--listen", edges[0].address, "--no-start")
        assert "2 of 2 frontends" in lnnode("members", *flags)
        (line,) = re.findall(r"^  (\S+ balancer .*)$", printed, re.MULTILINE)
        with subprocess.Popen(shlex.split(line), stdout=subprocess.PIPE, text=True) as process:
            try:
                next(each for each in process.stdout if '"ready"' in each)
                text = (balancer.directory / "balancer" / "haproxy.cfg").read_text()
                assert re.findall(r"^    server (\S+)", text, re.MULTILINE) == names
                assert "has the cluster's frontends" in lnnode("doctor", balancer.directory / "balancer.yaml")
            finally:
                process.terminate()
        assert process.returncode == 0
