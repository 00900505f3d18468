"""Replays the requests that the source of the two Terraform providers makes for a VM's life.

A step can use a value of the last configuration that was read, as ${KEY}, ${KEY.volume} or ${KEY.mac}.
"""

import json
import re
from pathlib import Path

import requests
from client import HOSTS, TOKEN, connect, wait

api = connect()


def substitute(text, config):
    def value(match):
        head = str(config[match[1]]).split(",")[0]
        return {None: str(config[match[1]]), ".volume": head, ".mac": head.split("=")[-1]}[match[2]]

    return re.sub(r"\$\{(\w+)(\.\w+)?\}", value, text)


for provider in ("bpg", "telmate"):
    config = {}
    for line in (Path(__file__).parent / f"{provider}.jsonl").read_text().splitlines():
        step = json.loads(line)
        parameters = {name: substitute(text, config) for name, text in step.get("params", {}).items()}
        response = requests.request(
            step["method"],
            f"https://{HOSTS[0]}:8006/api2/json{substitute(step['path'], config)}",
            headers={"Authorization": f"PVEAPIToken={TOKEN}"},
            verify=False,
            **{"data" if step["method"] in ("POST", "PUT") else "params": parameters},
        )
        assert response.status_code == step.get("status", 200), (step["why"], response.text)
        assert re.search(step.get("error", ""), response.reason), (step["why"], response.reason)
        data = response.json()["data"]
        if step.get("task"):
            wait(api, data)
        if step["method"] == "GET" and step["path"].endswith("/config") and data:
            config = data
        for pointer, pattern in step.get("expect", {}).items():
            value = data
            for part in pointer.split("/")[1:]:
                value = value[int(part)] if isinstance(value, list) else value.get(part.replace("~1", "/"), "")
            text = value if isinstance(value, str) else json.dumps(value)
            assert re.search(pattern, text), (step["why"], pointer, pattern, text)
    print(provider, "passes", flush=True)
