"""What an application connects with: the connection files, and each node's command line programs, ready to run."""

import base64
import json
import re
import shlex
import shutil
import ssl
from collections.abc import Iterator, Mapping
from pathlib import Path

from lnsim.devnet.network import KeptNetwork
from lnsim.devnet.nodes import CHAIN, NetworkNode
from lnsim.devnet.real_nodes import CLN_GRPC_PLUGIN, CLN_REST_PLUGIN, MACAROONS, has_cln_plugin
from lnsim.peers.foreign.driver import find
from lnsim.process.ports import LOOPBACK
from lnsim.process.process import command

Fields = dict[str, str]

MACAROON_FIELDS = {
    "admin": "lnd_macaroon",
    "invoice": "lnd_invoice_macaroon",
    "readonly": "lnd_readonly_macaroon",
}
CLN_FILES = {
    "cln_ca_cert_path": "ca.pem",
    "cln_client_cert_path": "client.pem",
    "cln_client_key_path": "client-key.pem",
}
SCRIPT = '#!/bin/sh\nexec {} "$@"\n'


def variable_name(name: str) -> str:
    return re.sub(r"[^A-Z0-9]", "_", name.upper())


def connections(network: KeptNetwork, host: str = LOOPBACK) -> dict[str, Fields]:
    """By node, and for the chain. With another `host`, without what only this machine can use."""
    entries = {CHAIN: _chain(network, host)}
    entries |= {name: _node(network, node, host) for name, node in network.nodes.items()}
    if host == LOOPBACK:
        return entries
    local = ("_path", "_socket", "config", "zmq_block", "zmq_tx")
    return {
        name: {key: value for key, value in fields.items() if not key.endswith(local)}
        for name, fields in entries.items()
    }


def remote_ports(network: KeptNetwork) -> list[int]:
    """The ports that `connections` names for another host. Each asks for credentials; ZMQ cannot."""
    entries = connections(network, "remote").values()
    ports = (re.search(r"remote:(\d+)", value) for fields in entries for value in fields.values())
    return sorted({int(port[1]) for port in ports if port})


def _chain(network: KeptNetwork, host: str) -> Fields:
    chain = network.bitcoind
    return {
        "rpc_url": f"http://{host}:{chain.port}",
        "rpc_host": host,
        "rpc_port": str(chain.port),
        "rpc_user": chain.user,
        "rpc_password": chain.password,
        "zmq_block": chain.zmq_blocks,
        "zmq_tx": chain.zmq_transactions,
    }


def _node(network: KeptNetwork, node: NetworkNode, host: str) -> Fields:
    def address(purpose: str) -> str:
        return f"{host}:{network.book.port(f'{node.name}.{purpose}')}"

    p2p = node.address.replace(LOOPBACK, host)
    fields = {"implementation": node.implementation, "node_id": node.node_id, "address": p2p}
    fields["uri"] = f"{node.node_id}@{p2p}"
    if node.api:
        fields |= {"api": address("api"), "api_password": node.api_password, "config": node.config}
    if node.lnd_directory is not None:
        fields |= _lnd(node.lnd_directory, address("rest" if node.api else "api"), address("rpc"))
    if node.implementation == "cln" and node.driver is not None:
        directory = network.directory.node(node.name) / "regtest"
        fields |= {"cln_socket": str(directory / "lightning-rpc"), "cln_rune": network.plan.runes[node.name]}
        if has_cln_plugin(node.driver.path, CLN_REST_PLUGIN):
            fields["cln_rest"] = f"http://{address('api')}"
        if has_cln_plugin(node.driver.path, CLN_GRPC_PLUGIN):
            fields["cln_grpc"] = address("rpc")
            for field, file in CLN_FILES.items():
                fields |= _credential(field.removesuffix("_path"), directory / file)
    if node.implementation == "eclair":
        fields |= {
            "eclair_url": f"http://{address('api')}",
            "eclair_password": network.book.password(node.name),
        }
    return fields


def _credential(field: str, path: Path) -> Fields:
    """A node that failed to start may lack the file."""
    fields = {f"{field}_path": str(path)}
    if path.exists():
        data = path.read_bytes()
        fields |= {f"{field}_hex": data.hex(), f"{field}_base64": base64.b64encode(data).decode()}
    return fields


def _lnd(directory: Path, rest: str, rpc: str) -> Fields:
    fields = {
        "lnd_rest": f"https://{rest}",
        "lnd_grpc": rpc,
        **_credential("lnd_cert", directory / "tls.cert"),
    }
    for kind, field in MACAROON_FIELDS.items():
        fields |= _credential(field, directory / MACAROONS / f"{kind}.macaroon")
    if {"lnd_cert_hex", "lnd_macaroon_hex"} <= fields.keys():
        certificate = ssl.PEM_cert_to_DER_cert(bytes.fromhex(fields["lnd_cert_hex"]).decode())
        query = (
            f"cert={_base64url(certificate)}&macaroon={_base64url(bytes.fromhex(fields['lnd_macaroon_hex']))}"
        )
        fields |= {
            "lndconnect": f"lndconnect://{rpc}?{query}",
            "lndconnect_rest": f"lndconnect://{rest}?{query}",
        }
    return fields


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def write_connections(network: KeptNetwork, remote_host: str | None) -> None:
    """Write every file anew, and delete those of nodes that are gone."""
    root, entries = network.directory.path, connections(network)
    files = {root / "connections.json": _json(entries), root / ".env": _env_of_all(entries)}
    for name, fields in entries.items():
        files[root / "connections" / f"{name}.json"] = _json(fields)
        files[root / "connections" / f"{name}.env"] = _env(fields)
    if remote_host is not None:
        remote = connections(network, remote_host)
        files |= {root / "remote.json": _json(remote), root / "remote.env": _env_of_all(remote)}
    scripts = {
        root / "bin" / name / program: SCRIPT.format(shlex.join(argv))
        for name, fields in entries.items()
        for program, argv in _programs(network, name, fields)
    }
    before = {*root.glob("connections/*"), *root.glob("bin/*/*"), root / "remote.json", root / "remote.env"}
    for path in before - files.keys() - scripts.keys():
        path.unlink(missing_ok=True)
    for path, text in (files | scripts).items():
        if not path.exists() or path.read_text() != text:  # an application may watch it
            path.parent.mkdir(parents=True, exist_ok=True)
            draft = path.with_name(".draft.new")
            draft.unlink(missing_ok=True)
            draft.touch(mode=0o700 if path in scripts else 0o600)
            draft.write_text(text)
            draft.replace(path)


def _json(value: object) -> str:
    return json.dumps(value, indent=2) + "\n"


def _env(fields: Mapping[str, str], prefix: str = "") -> str:
    return "".join(f"{prefix}{key.upper()}={shlex.quote(value)}\n" for key, value in fields.items())


def _env_of_all(entries: Mapping[str, Fields]) -> str:
    return "\n".join(_env(fields, f"{variable_name(name)}_") for name, fields in entries.items())


def _programs(network: KeptNetwork, name: str, fields: Fields) -> Iterator[tuple[str, list[str]]]:
    """The name and the command line of each program of this node."""
    chain = network.bitcoind
    login = [f"-rpcport={chain.port}", f"-rpcuser={chain.user}", f"-rpcpassword={chain.password}"]
    yield "bitcoin-cli", [chain.cli, "-regtest", *login]
    if "api" in fields:
        variables = [f"LNNODE_API={fields['api']}", f"LNNODE_API_PASSWORD={fields['api_password']}"]
        yield "lnnode", ["env", *variables, *command("lnnode")]
    if "lnd_grpc" in fields and (lncli := _beside("lnd", "lncli")):
        paths = [f"--tlscertpath={fields['lnd_cert_path']}", f"--macaroonpath={fields['lnd_macaroon_path']}"]
        directory = f"--lnddir={Path(fields['lnd_cert_path']).parent}"
        yield "lncli", [lncli, "--network=regtest", directory, f"--rpcserver={fields['lnd_grpc']}", *paths]
    if "cln_socket" in fields and (cli := _beside("lightningd", "lightning-cli")):
        yield "lightning-cli", [cli, "--network=regtest", f"--lightning-dir={network.directory.node(name)}"]
    if "eclair_url" in fields and (cli := _beside("eclair-node.sh", "eclair-cli")):
        yield "eclair-cli", [cli, "-a", fields["eclair_url"], "-p", fields["eclair_password"]]


def _beside(daemon: str, program: str) -> str | None:
    path = find(daemon)
    return (path and shutil.which(program, path=Path(path).parent)) or shutil.which(program)
