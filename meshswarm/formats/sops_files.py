"""Recognise the files of SOPS, and reduce their metadata to one age key.

The metadata names servers and programs that `sops` asks for the file's key, and no option of `sops`
forbids that. The file's checksum does not cover the list of keys, so the list can be replaced.
"""

import json
import re
from typing import Any

import yaml
lazy from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

MARK = "ENC[AES256_GCM,data:"
"""The beginning of each encrypted value, and of the checksum that every file has."""

_MAX_DEPTH = 100
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_SIGNS = {
    "json": rb'(?s)\A\s*+\{.*"sops"\s*+:',
    "dotenv": rb"(?m)^sops_mac=",
    "yaml": rb"(?m)^sops:",
    "ini": rb"(?m)^\[sops\]",
}
_KEPT = "lastmodified|mac|version|mac_only_encrypted|(?:un)?encrypted_(?:suffix|(?:comment_)?regex)"
_ARMOR = r"-----BEGIN AGE ENCRYPTED FILE-----[A-Za-z0-9+/=\n\\]++-----END AGE ENCRYPTED FILE-----"
_YAML_METADATA = re.compile(r"^sops:.*\n(?:(?: .*)?\n)*+", re.MULTILINE)


class Damaged(ValueError):
    """A file does not have the form in which `sops` writes it."""


class NotForRecipient(Exception):
    """A file is not encrypted for an age key, or needs further keys."""


def is_encrypted(data: bytes) -> bool:
    """Return whether the data has values of SOPS, even if it is cut short or saved as UTF-16."""
    is_wide = data.startswith(b"\xff\xfe")
    return MARK.encode("utf-16-le" if is_wide else "ascii") in data


def format_of(data: bytes, name: str = "") -> str | None:
    """Return the `--input-type` of a SOPS file; None for other data, or without metadata.

    A binary file looks like JSON with the single key `data`. Only then does the name count.
    """
    if not is_encrypted(data):
        return None
    found = next((format for format, sign in _SIGNS.items() if re.search(sign, data)), None)
    if found != "json":
        return found
    try:
        tree = json.loads(data)
        is_binary = tree.keys() == {"data", "sops"} and isinstance(tree["data"], str)
        is_json = name.endswith(".json") and "unencrypted_suffix" in tree["sops"]
    except ValueError, TypeError, KeyError, RecursionError:
        return None
    return "binary" if is_binary and not is_json else "json"


def only_for(recipient: str, data: bytes, format: str) -> bytes:
    """Return the file with new metadata, which names no key but that of the recipient.

    :raises NotForRecipient: if the recipient is not among the file's keys.
    :raises Damaged: if the file cannot be read, or `sops` might find further metadata in it.
    """
    rewrite = {"yaml": _yaml, "dotenv": _dotenv, "ini": _ini}.get(format, _json)
    # Unless all line ends were converted, a CR in a dotenv file is part of a checksummed value.
    if format != "dotenv" or data.count(b"\n") == data.count(b"\r\n"):
        data = data.replace(b"\r\n", b"\n")
    try:
        return rewrite(data.decode() + "\n", recipient).encode()
    except (ValueError, LookupError, TypeError, AttributeError, yaml.YAMLError) as error:
        raise Damaged from error


def _json(text: str, recipient: str) -> str:
    tree = json.loads(text)
    metadata = _nested(tree.pop("sops"), recipient)
    if any(key.casefold() == "sops" for key in tree):  # Go ignores the case of JSON's keys
        raise Damaged
    return json.dumps({**tree, "sops": metadata})


def _yaml(text: str, recipient: str) -> str:
    """Replace the metadata in the text, since a parser would drop the comments."""
    block = _YAML_METADATA.findall(text)[0]
    _check_yaml(block)
    metadata = _nested(yaml.load(block, _LOADER)["sops"], recipient)
    body = _YAML_METADATA.sub("", text.removeprefix("\ufeff").removeprefix("---\n"))
    whole = f"sops: {json.dumps(metadata)}\n{body}"
    _check_yaml(whole)
    return whole


def _check_yaml(text: str) -> None:
    """Refuse a second key that may mean `sops`, and what costs memory: aliases and deep nesting."""
    depth = nodes = found = 0
    for event in yaml.parse(text, _LOADER):
        if depth == 1 and isinstance(event, yaml.NodeEvent):
            if nodes % 2 == 0 and isinstance(event, yaml.ScalarEvent):
                found += event.tag is not None or event.value.casefold() in ("sops", "<<")
            nodes += 1
        depth += isinstance(event, yaml.CollectionStartEvent)
        depth -= isinstance(event, yaml.CollectionEndEvent)
        nodes = nodes if depth else 0
        if found > 1 or depth > _MAX_DEPTH or isinstance(event, yaml.AliasEvent):
            raise Damaged


def _nested(metadata: dict[str, Any], recipient: str) -> dict[str, object]:
    """Return the new metadata for JSON or YAML."""
    own = [entry["enc"] for entry in metadata.get("age") or () if entry["recipient"] == recipient]
    if not own:
        raise NotForRecipient
    kept = {
        key: value in (True, "true") if key == "mac_only_encrypted" else str(value)
        for key, value in metadata.items()
        if re.fullmatch(_KEPT, key)
    }
    return {**kept, "age": [{"recipient": recipient, "enc": str(own[0])}]}


def _dotenv(text: str, recipient: str) -> str:
    metadata = "\n".join(re.findall(r"(?m)^sops_(.*)", text))
    lines = [f"sops_{line}\n" for line in _flat(metadata, recipient, quote="")]
    return re.sub(r"(?m)^sops_.*\n", "", text) + "".join(lines)


def _ini(text: str, recipient: str) -> str:
    body, metadata = re.split(r"(?i)\[\s*+sops\s*+\]", text)
    if "\n[" in metadata:
        raise Damaged
    return "\n".join([f"{body}[sops]", *_flat(metadata, recipient, quote='"""'), ""])


def _flat(metadata: str, recipient: str, *, quote: str) -> list[str]:
    """Return the new metadata for dotenv or INI, as assignments."""
    own = re.search(rf"(?m)^(age__list_\d{{1,9}}__map_)recipient *= *{recipient}$", metadata)
    if own is None:
        raise NotForRecipient
    armor = re.findall(rf"(?m)^{own[1]}enc *= *(?:{quote})?({_ARMOR})", metadata)[0]
    if quote:  # most versions of `sops` escape the line ends, but 3.13.0 and 3.13.1 can't read that
        armor = armor.replace("\\n", "\n")
    return [
        f"age__list_0__map_enc={quote}{armor}{quote}",
        f"age__list_0__map_recipient={recipient}",
        *re.findall(rf"(?m)^(?:{_KEPT}) *=.*", metadata),
    ]


# --- keys of age ----------------------------------------------------------------------------------
# An X25519 key is written in Bech32 (BIP 173), as age-encryption.org/v1 specifies.


_DIGITS = "qpzry9x8gf2tvdw0s3jn54khce6mua7l"
_GENERATOR = (0x3B6A57B2, 0x26508E6D, 0x1EA119FA, 0x3D4233DD, 0x2A1462B3)
_KEY_DIGITS, _CHECK_DIGITS = 52, 6
_KEY_BYTES, _PADDING_BITS = 32, 4


def identity_of(seed: bytes) -> str:
    """Return the private key `AGE-SECRET-KEY-1...` that consists of these 32 secret bytes."""
    return _written("age-secret-key-", seed).upper()


def recipient_of(seed: bytes) -> str:
    """Return the public key `age1...` for these 32 secret bytes."""
    return _written(
        "age", X25519PrivateKey.from_private_bytes(seed).public_key().public_bytes_raw()
    )


def seed_of(identity: str) -> bytes:
    """Return the bytes from which `identity_of` has made this identity."""
    number = 0
    for digit in identity.lower().rpartition("1")[2][:_KEY_DIGITS]:
        number = number << 5 | _DIGITS.index(digit)
    return (number >> _PADDING_BITS).to_bytes(_KEY_BYTES)


def _written(prefix: str, key: bytes) -> str:
    assert len(key) == _KEY_BYTES, "an X25519 key has 32 bytes"
    digits = _in_base_32(int.from_bytes(key) << _PADDING_BITS, _KEY_DIGITS)
    high, low = zip(*(divmod(ord(letter), 32) for letter in prefix), strict=True)
    check = 1
    for digit in (*high, 0, *low, *digits, *[0] * _CHECK_DIGITS):
        overflow, check = divmod(check << 5 | digit, 1 << 30)
        for bit, term in enumerate(_GENERATOR):
            check ^= term * (overflow >> bit & 1)
    digits += _in_base_32(check ^ 1, _CHECK_DIGITS)
    return prefix + "1" + "".join(_DIGITS[digit] for digit in digits)


def _in_base_32(number: int, length: int) -> list[int]:
    return [number >> 5 * place & 31 for place in reversed(range(length))]
