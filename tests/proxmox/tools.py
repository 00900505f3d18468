"""Runs Ansible, prometheus-pve-exporter and Packer, all unpatched."""

import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import requests
from client import HOSTS, PASSWORD, TOKEN, connect, until, wait

USER, TOKEN_NAME, SECRET = re.split("[!=]", TOKEN)
api = connect()


def run(*command, **environment):
    environment = os.environ | environment
    result = subprocess.run(command, env=environment, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    assert result.returncode == 0, (result.stdout + result.stderr).decode()
    return result.stdout.decode()


def ansible(folder):
    login = {
        "PROXMOX_HOST": HOSTS[0], "PROXMOX_URL": f"https://{HOSTS[1]}:8006", "PROXMOX_USER": USER,
        "PROXMOX_TOKEN_ID": TOKEN_NAME, "PROXMOX_TOKEN_SECRET": SECRET, "ANSIBLE_HOME": str(folder),
    }  # fmt: skip
    playbook = Path(__file__).parent / "playbook.yml"
    for changed in ("changed=8 ", "changed=0 "):
        output = run("ansible-playbook", playbook, "-e", f"ansible_python_interpreter={sys.executable}", **login)
        assert changed in output, output

    inventory = folder / "hosts.proxmox.yml"
    inventory.write_text("{plugin: community.proxmox.proxmox, validate_certs: false, want_facts: true}")
    groups = json.loads(run("ansible-inventory", "--list", "-i", inventory, **login))
    assert sorted(groups["proxmox_all_running"]["hosts"]) == ["box", "copy"], groups
    assert groups["proxmox_pool_dev"]["hosts"] == ["base"], groups
    assert "clean" in str(groups["_meta"]["hostvars"]["base"]["proxmox_snapshots"]), groups


def exporter(_):
    login = {"PVE_USER": USER, "PVE_TOKEN_NAME": TOKEN_NAME, "PVE_TOKEN_VALUE": SECRET, "PVE_VERIFY_SSL": "false"}
    # The port is free, because the site has a network namespace of its own.
    with subprocess.Popen(["pve_exporter", "--web.listen-address", "127.0.0.1:9221"], env=os.environ | login) as server:
        try:
            until(lambda: ":9221" in run("ss", "-ltn"))
            metrics = requests.get(f"http://127.0.0.1:9221/pve?target={HOSTS[0]}").text
        finally:
            server.terminate()
    for line in (
        'pve_up{id="lxc/400"} 1.0', 'pve_up{id="node/pve-2"} 1.0', 'pve_up{id="storage/pve-1/local"} 1.0',
        'pve_memory_size_bytes{id="lxc/400"} 6.7108864e+07', 'pve_disk_read_bytes_total{id="qemu/',
        'pve_onboot_status{id="lxc/400"', 'pve_not_backed_up_info{id="lxc/400"}',
    ):  # fmt: skip
        assert line in metrics, (line, metrics)


def packer(folder):
    builder = {
        "type": "proxmox-clone", "proxmox_url": f"https://{HOSTS[0]}:8006/api2/json", "username": USER,
        "password": PASSWORD, "insecure_skip_tls_verify": True, "node": "pve-1", "clone_vm": "seed", "memory": 64,
        "network_adapters": [{"bridge": "backend"}], "communicator": "none", "template_name": "golden",
    }  # fmt: skip
    node = api.nodes("pve-1")
    wait(api, node.qemu.post(vmid=500, name="seed", memory=64, scsi0="local:1", ide2="local:cloudinit", template=1))
    template = folder / "template.json"
    template.write_text(json.dumps({"builders": [builder]}))
    environment = os.environ | {"CHECKPOINT_DISABLE": "1", "HOME": str(folder)}
    with subprocess.Popen(["packer", "build", template], env=environment, stdout=subprocess.PIPE, text=True) as build:
        for line in build.stdout:
            print(line, end="")
            # The VM has no operating system that could answer the power button.
            if "Stopping VM" in line:
                node.qemu(max(guest["vmid"] for guest in node.qemu.get())).status.stop.post()
    assert build.returncode == 0
    assert [guest["template"] for guest in node.qemu.get() if guest["name"] == "golden"] == [1]


for name in sys.argv[1:] or ("ansible", "exporter", "packer"):
    with tempfile.TemporaryDirectory() as temporary:
        globals()[name](Path(temporary))
    print(name, "passes", flush=True)
