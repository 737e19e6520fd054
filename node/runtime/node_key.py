"""Loads the node key for a frontend that runs handshakes. Anyone with that key can impersonate the node.

The key decrypts onions and signs invoices and announcements, but moves no money: the backend derives separate
keys for channels and wallet from its seed, and keeps them.
"""

import os
from collections.abc import Mapping
from pathlib import Path

from node.config.model import NodeKeyConfig
from node.crypto.derivation import node_secret
from node.crypto.keys import is_valid_secret
from node.errors import Refused
from node.inputs.files import decode_text
from node.runtime import seed_file
from node.runtime.extras import pip_install

OTHERS_RIGHTS = 0o077
KEY_SIZE = 32


def load(config: NodeKeyConfig, environment: Mapping[str, str] = os.environ) -> bytes:
    """The key, from where the configuration says. Raises Refused with field and remedy."""
    match config.provider:
        case "seed":
            if (text := _read(config.path)).lstrip().startswith("{"):  # encrypted
                return node_secret(seed_file.read(Path(config.path).expanduser()))
            return node_secret(_hex(text, f"node_key.path: {config.path}", valid=False))
        case "env":
            text = environment.get(config.variable, "")
            if not text:
                raise Refused(f"node_key.variable: {config.variable} is not set in the environment")
            return _hex(text, f"node_key.variable: {config.variable}")
        case "aws-sm":
            return _hex(_secret(config), f"node_key.secret: {config.secret}")
        case _:
            return _hex(_read(config.path), f"node_key.path: {config.path}")


def _read(name: str) -> str:
    path = Path(name).expanduser()
    try:
        if path.stat().st_mode & OTHERS_RIGHTS:
            raise Refused(f"node_key.path: {path}: others may read it; chmod 600 {path}")
        return decode_text(path.read_bytes(), f"node_key.path: {path}")
    except OSError as error:
        raise Refused(
            f"node_key.path: {path}: {error.strerror}; `lnnode node-key` writes it on the backend"
        ) from error


def _hex(text: str, what: str, *, valid: bool = True) -> bytes:
    try:
        secret = bytes.fromhex(text.strip())
    except ValueError:
        secret = b""
    if len(secret) != KEY_SIZE or (valid and not is_valid_secret(secret)):
        raise Refused(f"{what}: holds no key of {KEY_SIZE} bytes in hex")  # never show the contents
    return secret


def _secret(config: NodeKeyConfig) -> str:
    """The secret's string in AWS Secrets Manager."""
    try:
        import boto3  # noqa: PLC0415 - an extra
        from botocore.exceptions import BotoCoreError, ClientError  # noqa: PLC0415 - as above
    except ImportError as error:
        raise Refused(f"node_key.provider: aws-sm needs boto3; {pip_install('aws')}") from error
    try:
        client = boto3.client(
            "secretsmanager", region_name=config.region or None, endpoint_url=config.endpoint or None
        )
        answer = client.get_secret_value(SecretId=config.secret)
    except (BotoCoreError, ClientError, ValueError) as error:
        raise Refused(f"node_key.secret: {config.secret}: {error}") from error
    return str(answer.get("SecretString", ""))
