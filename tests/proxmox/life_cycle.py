"""The life of a VM and of a container. Each write goes to one node, and is read at once from the other."""

import io
import sys
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import quote

from client import KEY, connect, refused, until, wait
from proxmoxer import ResourceException

first, second = connect(0), connect(1, "ada@pve")
node = first.nodes("pve-1")


def listed():
    return {guest["vmid"]: guest for guest in second.cluster.resources.get(type="vm")}


def cluster():
    assert first.version.get()["release"] == "9.0"
    assert [entry["type"] for entry in first.cluster.status.get()] == ["cluster", "node", "node"]
    assert {entry["type"] for entry in first.cluster.resources.get()} == {"node", "storage"}
    assert [entry["status"] for entry in first.nodes.get()] == ["online"] * 2
    assert "backend" in [link["iface"] for link in node.network.get(type="bridge")]
    assert node.storage("local").status.get()["active"] == 1
    assert {storage["storage"] for storage in first.storage.get()} == {"local", "san"}
    assert first.access.permissions.get()["/"]["VM.Allocate"] == 1
    assert len({api.cluster.nextid.get() for api in (first, second) * 2}) == 4
    refused(501, "does not support", first.cluster.sdn.get)

    image = io.BytesIO(bytes(32768) + b"\x01CD001" + bytes(9 << 20))
    image.name = "new.iso"
    wait(second, second.nodes("pve-1").storage("local").upload.post(content="iso", filename=image))
    content = node.storage("local").content
    assert content("local:iso/new.iso").get()["size"] == (9 << 20) + 32774
    wait(first, content("local:iso/new.iso").delete())
    assert [volume["volid"] for volume in content.get(content="iso")] == ["local:iso/cd.iso"]


def vm():
    options = {
        "name": "web", "memory": "64", "cores": 2, "tags": "a;b", "description": "Shop", "agent": "enabled=1",
        "boot": "order=ide2;scsi0", "cpuunits": 50, "ciuser": "ada",
        "sshkeys": quote(KEY, safe=""), "ipconfig0": "ip=10.7.0.9/24,gw=10.7.0.1", "scsihw": "virtio-scsi-pci",
    }  # fmt: skip
    devices = {
        "scsi0": "local:0,import-from=local:import/disk.qcow2,iothread=1",
        "ide0": "local:cloudinit",
        "ide2": "local:iso/cd.iso,media=cdrom",
        "net0": "virtio,bridge=backend,firewall=1",
    }
    refused(400, "hostpci0", node.qemu.post, vmid=100, hostpci0="01:00")
    upid = node.qemu.post(vmid=100, pool="dev", **options, **devices)
    assert 100 in listed()
    wait(second, upid)
    guest = second.nodes("pve-1").qemu(100)
    config = guest.config.get()
    assert config | options == config, config
    assert config["scsi0"] == "local:vm-100-disk-0,iothread=1,size=8M", config
    assert listed()[100] | {"pool": "dev", "tags": "a;b", "maxmem": 64 << 20} == listed()[100]
    assert [member["vmid"] for member in second.pools("dev").get()["members"]] == [100]
    refused(400, "VM 100 already exists", second.nodes("pve-2").lxc.post, vmid=100, ostemplate="x")
    refused(500, "is on pve-1", second.nodes("pve-2").qemu(100).delete)
    assert config["ide2"] == "local:iso/cd.iso,media=cdrom,size=64K", config
    refused(500, "modified configuration", guest.config.put, digest="0", memory=96)

    node.qemu(100).config.put(memory=96, scsi1="local:0.0625", delete="cpuunits")
    wait(second, node.qemu(100).resize.put(disk="scsi0", size="+8M"))
    node.qemu(100).unlink.put(idlist="scsi1")
    config = guest.config.get()
    assert config["unused0"] == "local:vm-100-disk-1" and config["scsi0"].endswith("size=16M"), config
    assert config["memory"] == "96" and "cpuunits" not in config and "scsi1" not in config, config
    node.qemu(100).config.put(delete="unused0,ide2")
    assert not {"unused0", "ide2"} & set(guest.config.get())

    wait(second, node.qemu(100).snapshot.post(snapname="clean"))
    assert [snapshot["name"] for snapshot in guest.snapshot.get()] == ["clean", "current"]
    wait(second, node.qemu(100).snapshot("clean").rollback.post())
    wait(second, node.qemu(100).snapshot("clean").delete())
    wait(second, node.vzdump.post(vmid=100, storage="local"))
    assert [volume["content"] for volume in node.storage("local").content.get(vmid=100)] == ["images", "backup"]

    wait(second, node.qemu(100).clone.post(newid=101, name="db", target="pve-2", full=1))
    assert (listed()[101]["node"], listed()[101]["tags"]) == ("pve-2", "a;b")
    wait(second, node.qemu(101).status.start.post())
    assert listed()[101]["status"] == "running"
    refused(500, "is running", node.qemu(101).delete)
    wait(second, node.qemu(101).migrate.post(target="pve-1", online=1))
    assert (listed()[101]["node"], listed()[101]["status"]) == ("pve-1", "running")
    wait(second, node.qemu(101).status.stop.post())
    assert "qmstop" in [task["type"] for task in node.tasks.get()]
    for vmid in (100, 101):
        wait(second, node.qemu(vmid).delete())
        assert vmid not in listed()
    refused(500, "does not exist", guest.config.get)


def race():
    def create(host):
        api = (first, second)[host]
        try:
            wait(api, api.nodes(f"pve-{host + 1}").qemu.post(vmid=100, name=f"racer{host}", memory=32))
        except ResourceException as error:
            assert "already exists" in str(error), error
            return 0
        return 1

    with ThreadPoolExecutor() as pool:
        assert sum(pool.map(create, (0, 1))) == 1
    wait(second, first.nodes(listed()[100]["node"]).qemu(100).delete())


def container():
    options = {"hostname": "box", "memory": 64, "swap": 512, "cores": 1, "nameserver": "10.7.0.1", "unprivileged": 1}
    net = "name=eth0,bridge=backend,ip=10.7.0.5/24"
    template = "local:vztmpl/tiny.tar.gz"
    wait(second, node.lxc.post(vmid=200, ostemplate=template, rootfs="local:1", net0=net, start=1, **options))
    guest = second.nodes("pve-1").lxc(200)
    config = guest.config.get()
    assert config | options == config and config["rootfs"] == "local:vm-200-disk-0,size=1G", config
    assert set(net.split(",")) < set(config["net0"].split(",")), config
    assert guest.status.current.get()["status"] == "running"
    until(lambda: "10.7.0.5" in str(guest.interfaces.get()))
    node.lxc(200).config.put(memory=96)
    assert [entry["maxmem"] for entry in second.nodes("pve-1").lxc.get()] == [96 << 20]
    wait(second, node.lxc(200).delete(force=1))
    assert listed() == {}


def permissions():
    """grace administers the pool dev, and may use the storage local and the network backend."""
    grace = connect(1, "grace@pam")
    own = grace.nodes("pve-1")
    wait(first, node.qemu.post(vmid=300, name="other", memory=32))
    wait(grace, own.qemu.post(vmid=301, name="mine", memory=32, pool="dev", net0="virtio,bridge=backend"))
    assert [guest["vmid"] for guest in grace.cluster.resources.get(type="vm")] == [301]
    other = own.qemu(300)
    for request, parameters in [
        (other.config.get, {}), (other.pending.get, {}), (other.status.current.get, {}), (other.snapshot.get, {}),
        (other.config.put, {"cpuunits": 5}), (other.resize.put, {"disk": "scsi0", "size": "1G"}), (other.delete, {}),
        (other.status.start.post, {}), (other.template.post, {}), (other.clone.post, {"newid": 302}),
        (other.snapshot.post, {"snapname": "ab"}), (other.migrate.post, {"target": "pve-2"}),
        (own.vzdump.post, {"vmid": 300}), (grace.pools("dev").put, {"vms": 300}), (grace.pools.post, {"poolid": "x"}),
        (own.qemu(301).config.put, {"scsi0": "san:1"}), (own.qemu(301).config.put, {"tags": "a"}),
        (own.qemu.post, {"vmid": 302, "pool": "dev", "scsi0": "local:0,import-from=san:import/a.qcow2"}),
        (own.storage("local").content("local:iso/cd.iso").delete, {}),
    ]:  # fmt: skip
        refused(403, "Permission check failed", request, **parameters)
    assert grace.access.permissions.get() == {"/": {}}
    assert [user["userid"] for user in grace.access.users.get()] == ["grace@pve"]
    upid = node.qemu(300).delete()
    refused(500, "no task", own.tasks(upid).status.get)
    wait(first, upid)
    wait(grace, own.qemu(301).delete())

    session = grace._store["session"]
    session.auth._get_new_tokens()
    assert grace.version.get()
    session.auth.csrf_prevention_token = "wrong"
    refused(401, "CSRFPreventionToken", grace.pools.post, poolid="x")


for name in sys.argv[1:] or ("cluster", "vm", "race", "container", "permissions"):
    globals()[name]()
    print(name, "passes", flush=True)
