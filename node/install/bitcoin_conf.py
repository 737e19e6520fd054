"""Discovers a local bitcoind's RPC endpoint from its command line, bitcoin.conf and data directory."""

import os
import pwd
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec import Struct

from node.config.addresses import join_address

Options = Mapping[str, str]


class BitcoindNetwork(Struct, frozen=True):
    """A network's data subdirectory and default RPC port."""

    network: str  # our name
    subdirectory: str
    rpc_port: int


# By Bitcoin Core's name, as in `chain=`, section headers and getblockchaininfo.
CHAINS = {
    "main": BitcoindNetwork("mainnet", "", 8332),
    "test": BitcoindNetwork("testnet", "testnet3", 18332),
    "testnet4": BitcoindNetwork("testnet4", "testnet4", 48332),
    "signet": BitcoindNetwork("signet", "signet", 38332),
    "regtest": BitcoindNetwork("regtest", "regtest", 18443),
}
SWITCHES = {"testnet": "test", "testnet4": "testnet4", "signet": "signet", "regtest": "regtest"}
NETWORK_ONLY = ("rpcport", "rpcbind")  # outside a section, Core applies these to mainnet alone
USUAL_PLACES: tuple[Options, ...] = (
    {"datadir": "~/.bitcoin"},
    {"datadir": "/var/lib/bitcoind", "conf": "/etc/bitcoin/bitcoin.conf"},
    {"datadir": "~bitcoin/.bitcoin"},
)


class BitcoindCandidate(Struct, frozen=True):
    """A bitcoind that may be running. It has a user and password, or a cookie file."""

    network: str
    url: str
    user: str
    password: str
    cookie_file: str
    conf: str


def endpoints(places: Iterable[Options]) -> list[BitcoindCandidate]:
    """Without duplicates. Each place is a command line's options, with at least `datadir`."""
    found: dict[tuple[str, str], BitcoindCandidate] = {}
    for place in places:
        for each in _of_place(place):
            found.setdefault((each.url, each.cookie_file), each)
    return list(found.values())


def running(proc: Path = Path("/proc")) -> Iterator[Options]:
    """The options of each bitcoind process that shares our loopback."""
    for process in proc.glob("[0-9]*"):
        with suppress(OSError, KeyError):  # it ended, or is another user's
            if (process / "comm").read_text().strip() not in ("bitcoind", "bitcoin-node", "bitcoin-qt"):
                continue
            if (process / "ns/net").readlink() != (proc / "self/ns/net").readlink():
                continue
            options = command_line(os.fsdecode((process / "cmdline").read_bytes()).split("\0")[1:])
            datadir = options.get("datadir") or Path(pwd.getpwuid(process.stat().st_uid).pw_dir, ".bitcoin")
            yield {**options, "datadir": str((process / "cwd").readlink() / datadir)}


def command_line(words: Sequence[str]) -> dict[str, str]:
    parts = (word.lstrip("-").partition("=") for word in words if word.startswith("-"))
    return {key: value if equals else "1" for key, equals, value in parts}


def _of_place(place: Options) -> Iterator[BitcoindCandidate]:
    datadir = Path(os.path.expanduser(place["datadir"]))  # noqa: PTH111 - Path raises for an unknown user
    conf = datadir / place.get("conf", "bitcoin.conf")
    written = _read(conf)
    if included := written.get("includeconf"):
        written = _read(datadir / included) | written
    datadir = Path(written.get("datadir", datadir))
    general = {**written, **place}
    chosen = general.get("chain") or next(
        (chain for switch, chain in SWITCHES.items() if general.get(switch, "0") != "0"), None
    )
    for name, chain in CHAINS.items():
        options = {key: value for key, value in written.items() if name == "main" or key not in NETWORK_ONLY}
        options |= {
            key.partition(".")[2]: value for key, value in written.items() if key.startswith(f"{name}.")
        }
        options |= place
        cookie = datadir / chain.subdirectory / options.get("rpccookiefile", ".cookie")
        url = f"http://{_rpc_address(options, chain)}"
        if options.get("rpcpassword"):
            if name == (chosen or "main"):
                yield BitcoindCandidate(
                    chain.network, url, options.get("rpcuser", ""), options["rpcpassword"], "", str(conf)
                )
        elif os.path.exists(cookie):  # noqa: PTH110 - Path raises where a directory is closed to us
            yield BitcoindCandidate(chain.network, url, "", "", str(cookie), str(conf))


def _rpc_address(options: Options, chain: BitcoindNetwork) -> str:
    bound = options.get("rpcbind", "") if "rpcallowip" in options else ""
    host, colon, port = bound.rpartition(":")
    if not colon or (":" in host and not host.endswith("]")):
        host, port = bound, options.get("rpcport", "")
    host = host.strip("[]")
    return join_address(
        "127.0.0.1" if host in ("", "0.0.0.0", "::") else host,  # noqa: S104 - read, not bound
        int(port) if port.isdecimal() else chain.rpc_port,
    )


def _read(conf: Path) -> dict[str, str]:
    """Keys of a section are `section.key`. As in Core, the first value of a key counts."""
    try:
        lines = conf.read_text(encoding="utf-8-sig", errors="replace").splitlines()
    except OSError:
        return {}
    options: dict[str, str] = {}
    section = ""
    for line in (each.partition("#")[0].strip() for each in lines):
        if line.startswith("[") and line.endswith("]"):
            section = f"{line[1:-1]}."
        elif "=" in line:
            key, _, value = line.partition("=")
            options.setdefault(section + key.strip(), value.strip())
    return options
