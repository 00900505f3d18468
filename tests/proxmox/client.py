"""proxmoxer for the hosts of a test site. Each reply is checked against Proxmox VE's schema."""

import gzip
import json
import os
import re
import time
from importlib.resources import files
from urllib.parse import unquote, urlparse

import jsonschema
import urllib3
from proxmoxer import ProxmoxAPI, ResourceException

HOSTS = os.environ["PVE_HOSTS"].split()
TOKEN = os.environ["PVE_TOKEN"]
PASSWORD = "quiet harbour with 3 boats"
KEY = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAINvBtMkA/+SNV1tdpcY4BAEl9l2w/j4kSUt26phkV9mG ada@example.org"
PATHS = json.loads(gzip.decompress((files("fakepve") / "data/pve-api.json.gz").read_bytes()))["paths"]

urllib3.disable_warnings()


def to_json_schema(schema):
    """Proxmox VE has 0 and 1 for booleans, `optional` for `required`, and `net[n]` for many keys."""
    if schema.get("type") == "boolean":
        return {"enum": [0, 1]}
    result = {key: schema[key] for key in ("type", "enum", "minimum", "maximum") if key in schema}
    if "items" in schema:
        result["items"] = to_json_schema(schema["items"])
    for name, member in schema.get("properties", {}).items():
        result.setdefault("patternProperties", {})[f"^{name.replace('[n]', '[0-9]+')}$"] = to_json_schema(member)
        if not member.get("optional"):
            result.setdefault("required", []).append(name)
    return result


def validate(response, **_):
    if response.status_code != 200:
        return
    path = unquote(urlparse(response.url).path).removeprefix("/api2/json")
    method = response.request.method
    matches = [
        methods[method]
        for pattern, methods in sorted(PATHS.items())
        if method in methods and re.fullmatch(re.sub(r"{\w+}", "[^/]+", pattern.replace("{volume}", ".+")), path)
    ]
    data = response.json()["data"]
    # The schema has an integer for the ID, and Proxmox VE sends a string.
    jsonschema.validate(int(data) if path == "/cluster/nextid" else data, to_json_schema(matches[0]["returns"]))


def connect(host=0, user=None):
    if user:
        api = ProxmoxAPI(HOSTS[host], user=user, password=PASSWORD, verify_ssl=False, timeout=120)
    else:
        user, name, secret = re.split("[!=]", TOKEN)
        api = ProxmoxAPI(HOSTS[host], user=user, token_name=name, token_value=secret, verify_ssl=False, timeout=120)
    api._store["session"].hooks["response"].append(validate)
    return api


def until(observe):
    deadline = time.monotonic() + 180
    while not (result := observe()):
        assert time.monotonic() < deadline, "the deadline has passed"
        time.sleep(0.05)
    return result


def wait(api, upid):
    task = api.nodes(upid.split(":")[1]).tasks(upid)
    status = until(lambda: task.status.get().get("exitstatus"))
    assert status == "OK", task.log.get()


def refused(status, text, request, **parameters):
    try:
        request(**parameters)
    except ResourceException as error:
        assert error.status_code == status and text in str(error), error
    else:
        raise AssertionError(f"{parameters} is not refused with {text}")
