#!/usr/bin/env bash
# The operations that every storage driver must pass: driver.sh rbd|zfs|thin [CASE]...
# The storage has the name of its kind, and is the pool `vms` of ceph.sh, the dataset tank/vms or the pool vg0/thin.
#
# Each operation runs once undisturbed, and then with its worker killed at each step (step.sh). Afterwards the host must
# be as it was before the operation, or as after the undisturbed run. STRIDE=N kills at every Nth step, and 0 at none.
set -Eeuo pipefail
trap '[ $BASH_SUBSHELL != 0 ] || echo "FAILED in line $LINENO: $BASH_COMMAND"' ERR
storage=$1 node=$(hostname) here=$(dirname "$0")
export CEPH_CONF=/srv/ceph/ceph.conf LVM_SUPPRESS_FD_WARNINGS=1
foreign=(vm-100-disk-0 vm-0a6f3c1e-52d4-4b07-9c38-7e21d5f0b964-disk0)

case $storage in
    rbd)
        prefix=rbd:vms/ programs=(ceph rados rbd)
        add_volume() { rbd create --size 4M "vms/$1"; }
        volumes() { rbd ls vms; }
        snapshots() { rbd snap ls "vms/$1" | awk 'NR > 1 { print $2 }'; }
        records() { rados -p vms ls | grep -E '^peerage\.vm\.' | cut -d. -f3 | sort -u; }
        remains() { rbd trash ls --all vms; rados -p vms listomapkeys peerage.vms; }
        ;;
    zfs)
        prefix=/dev/zvol/tank/vms/ programs=(zfs)
        add_volume() { zfs create -V 4M "tank/vms/$1" && udevadm wait "$prefix$1"; }
        names() { zfs list -H -o name -t volume -r tank/vms | cut -d/ -f3; }
        snapshots() { zfs list -H -o name -t snapshot -r "tank/vms/$1" | cut -d@ -f2; }
        remains() { zfs list -H -o name -t snapshot -r tank/vms; }
        ;;
    thin)
        prefix=/dev/vg0/ programs=(lvcreate lvextend lvremove lvrename)
        add_volume() { lvcreate -q --virtualsize 4M --name "$1" vg0/thin >/dev/null; }
        all_names() { lvs --noheadings -o lv_name --select pool_lv=thin vg0 | tr -d ' '; }
        names() { all_names | grep -v '\.snap\.'; }
        snapshots() { all_names | sed -n "s/^$1\.snap\.//p"; }
        remains() { all_names | sed -n '/\.snap\./p'; }
        ;;
esac
if [ "$storage" != rbd ]; then
    volumes() { names | grep -v -- '-spec$'; }
    records() { names | grep -- '-spec$'; }
fi

fail() { echo "FAILED: $*" && exit 1; }
guest() { peerage guest "$@" >/srv/output 2>&1 || fail "peerage guest $*: $(</srv/output)"; }
sources() { virsh -q domblklist "$1" --inactive | awk '$2 != "-" && !/seed/ { print ($2 ~ /^\// ? "" : "rbd:") $2 }'; }
disk_io() {
    local format=raw
    [[ $1 != *.qcow2 ]] || format=qcow2
    qemu-io -f $format -t none "${@:3}" -c "$2" "$1"
}
# A disk's mark is its byte at 1 MiB.
read_mark() { disk_io "$1" 'read -v 1M 1' -r -U | awk 'NR == 1 { print $2 + 0 }'; }
mark() {
    local source index=0
    for source in $(sources "$1"); do
        if [ "$(virsh domstate "$1")" = running ]; then
            for command in "write -P $2 1M 4k" flush; do
                virsh -q qemu-monitor-command "$1" --hmp qemu-io -d \
                    "/machine/peripheral/virtio-disk$index/virtio-backend" "\"$command\"" >/dev/null
            done
        else
            disk_io "$source" "write -q -P $2 1M 4k"
        fi
        index=$((index + 1))
    done
}

# Prints each VM as `NAME[+ if it runs][@SNAPSHOT]... DISK...`, where a disk is `[file:]MARK[@SNAPSHOT]...`. Then prints
# the number of volumes that no VM has, and of VMs with a record on the storage.
describe() {
    local vm source owned=("${foreign[@]}")
    for vm in $(virsh list --all --name | sort); do
        echo -n "$vm$(virsh domstate "$vm" | sed 's/running/+/; s/shut off//')"
        virsh snapshot-list --name "$vm" | sed -n 's/^./@&/p' | tr -d '\n'
        for source in $(sources "$vm"); do
            if [[ $source == "$prefix"* ]]; then
                owned+=("${source##*/}")
                # An interrupted linked clone can leave its link until the template is removed.
                echo -n " $(read_mark "$source")$(snapshots "${source##*/}" | sed '/^peerage.link/d; s/^/@/' | tr -d '\n')"
            else
                echo -n " file:$(read_mark "$source")"
            fi
        done
        echo -n ', '
    done
    echo "$(volumes | grep -cvxF "$(printf '%s\n' "${owned[@]}")") unowned, $(records | wc -l) recorded"
}

is_settled() {
    ! pgrep -f '^/usr/bin/peerage @vm-worker' >/dev/null && ! grep -qs '"other": {' /var/lib/peerage-vms/*.json &&
        ! compgen -G '/var/lib/peerage-vms/*.@(intent|mirror|hotplug)' >/dev/null &&
        [ "$(peerage guest list --json engine:libvirt | grep -o '"key"' | wc -l)" = "$(virsh list --all --name | grep -c .)" ]
}
shopt -s extglob

# wait_for DESCRIPTION...: waits until the host has one of them, and leaves that in $found.
wait_for() {
    local deadline=$((SECONDS + 180)) wanted
    found='an unfinished operation'
    while ((SECONDS < deadline)); do
        if is_settled; then
            found=$(describe 2>&1) || true
            for wanted; do [ "$found" != "$wanted" ] || return 0; done
        fi
        sleep 0.5
    done
    fail "the host has \"$found\", instead of: $(printf '"%s" ' "$@")"
}

# sweep OLD NEW UNDO ARGUMENT...: `peerage guest ARGUMENT...` leads from OLD to NEW, and the script UNDO leads back.
sweep() {
    local old=$1 new=$2 undo=$3 step
    shift 3
    echo "$SECONDS s: peerage guest $*"
    wait_for "$old"
    for ((step = 1; ${STRIDE:-1} > 0; step += ${STRIDE:-1})); do
        rm -f /run/step-state
        : >/run/steps
        echo $step >/run/step
        peerage guest "$@" >/srv/output 2>&1 && code=0 || code=$?
        [ ! -e /run/step ] || break
        wait_for "$old" "$new"
        echo "    killed $(tail -n 1 /run/steps): $found"
        [ "$found" = "$old" ] || { eval "$undo" && wait_for "$old"; }
    done
    if [ -e /run/step ]; then
        rm /run/step
        [ "$code" = 0 ] || fail "peerage guest $*: $(</srv/output)"
        ((step > 1)) || fail "no step was reached"
    else
        guest "$@"
    fi
    wait_for "$new"
}

empty='0 unowned, 0 recorded'
one='0 unowned, 1 recorded'
two='0 unowned, 2 recorded'
create=(create "$node/a" --image files/a.raw --disk "$storage:8M" --disk "$storage:4M" --memory 32M --net none)
add_vm() { guest "${create[@]}" "$@" && mark a 1; }
remove() { virsh -q destroy "$1" 2>/dev/null || true; guest remove "$node/$1" --yes; }

case_create() {
    sweep "$empty" "a 7 0, $one" 'remove a' "${create[@]}"
    sweep "a 7 0, $one" "$empty" "guest ${create[*]}" remove "$node/a" --yes
}

case_import() {
    printf 'name: a\nmemory: 32\nscsi0: old:100/vm-100-disk-0.raw\n' >/srv/100.conf
    sweep "$empty" "a 7, $one" 'remove a' import /srv/100.conf --disk scsi0=/srv/a.raw --storage "$storage" --yes
    qemu-img compare -q -f raw -F raw /srv/a.raw "$(sources a)"
}

case_grow() {
    add_vm
    guest set "$node/a" --grow-disk disk0=+4M
    guest start "$node/a"
    sweep "a+ 1 1, $one" "a+ 1 1 0, $one" 'virsh -q destroy a; guest set a --remove-disk disk2 --yes; guest start a' \
        set "$node/a" --grow-disk disk0=16M --add-disk "$storage:4M"
    [[ $(virsh domblkinfo a vda) =~ Capacity:\ *16777216 ]] || fail "the guest has $(virsh domblkinfo a vda)"
    disk_io "$(sources a | sed -n 1p)" 'read -q -P 0 8M 8M' -r -U
}

case_clone() {
    add_vm
    sweep "a 1 1, $one" "a 1 1, b 1 1, $two" 'remove b' clone "$node/a" b
    remove b
    guest start "$node/a"
    guest clone "$node/a" b
    wait_for "a+ 1 1, b 1 1, $two"
}

case_linked_clone() {
    add_vm
    guest set "$node/a" --template true
    sweep "a 1 1, $one" "a 1 1, b 1 1, $two" 'remove b' clone "$node/a" b --linked
    guest start "$node/b"
    mark b 2
    wait_for "a 1 1, b+ 2 2, $two"
    if [ "$storage" = zfs ]; then
        ! peerage guest remove "$node/a" --yes 2>/srv/output || fail "the origin of a clone was removed"
        grep -q 'the linked clone' /srv/output
        guest set "$node/b" --move-disk disk0=files
        guest set "$node/b" --move-disk disk1=files
        remove a
        wait_for "b+ file:2 file:2, $empty"
    else
        remove a
        wait_for "b+ 2 2, $one"
    fi
}

sweep_moves() {
    local to_file='guest set a --move-disk disk0=files' back="guest set a --move-disk disk0=$storage"
    sweep "$1 1 1, $one" "$1 file:1 1, $one" "$back" set "$node/a" --move-disk disk0=files
    sweep "$1 file:1 1, $one" "$1 1 1, $one" "$to_file" set "$node/a" --move-disk "disk0=$storage"
}
case_move() { add_vm && sweep_moves a; }
case_live_move() { add_vm --start && sweep_moves a+; }

case_snapshot() {
    add_vm --start
    sweep "a+ 1 1, $one" "a+@s1 1@s1 1@s1, $one" 'guest snapshot remove a s1 --yes' snapshot add "$node/a" s1
    sweep "a+@s1 1@s1 1@s1, $one" "a+ 1 1, $one" 'guest snapshot add a s1' snapshot remove "$node/a" s1 --yes
}

case_rollback() {
    local later='mark a 2; guest snapshot add a s2' kept=@s1@s2 undo='mark a 2'
    add_vm
    guest snapshot add "$node/a" s1
    eval "$later"
    [ "$storage" != zfs ] || kept=@s1 undo=$later
    sweep "a@s1@s2 2@s1@s2 2@s1@s2, $one" "a$kept 1$kept 1$kept, $one" "$undo" snapshot rollback "$node/a" s1 --yes
    guest start "$node/a"
}

case_backup() {
    add_vm --start
    guest backup "$node/a" --storage files
    for value in 2 3; do
        mark a $value
        guest backup "$node/a" --storage files
        grep -q 'the incremental backup' /srv/output || fail "$(</srv/output)"
    done
    virsh -q destroy a
    sweep "a 3 3, $one" "a 3 3, b 3 3, $two" 'remove b' restore files/a b
    remove b
    mark a 4
    sweep "a 4 4, $one" "a 3 3, $one" 'mark a 4' restore files/a --in-place --yes
    guest backup "$node/a" --storage files
    rm -r /mnt/files/dump/peerage-vms/*
}

case_recover() {
    local lose='guest remove a --keep-disks --yes'
    add_vm
    eval "$lose"
    sweep '2 unowned, 1 recorded' "a 1 1, $one" "$lose" recover "$node/a" "$node" --owner-is-off
    guest start "$node/a"
}

if [ ! -e /srv/a.raw ]; then
    qemu-img create -q -f raw /srv/a.raw 4M
    qemu-io -f raw -c 'write -q -P 7 1M 4k' /srv/a.raw
    peerage helper allow vms backups --yes
    peerage storage add files type=dir path=/mnt/files content=images,iso,backup "nodes=$node" --wait all
    peerage image add files /srv/a.raw
fi
for name in "${foreign[@]}"; do
    volumes | grep -xF "$name" >/dev/null || { add_volume "$name" && disk_io "$prefix$name" 'write -q -P 9 1M 4k'; }
done
for program in "${programs[@]}"; do install "$here/step.sh" "/usr/local/sbin/$program"; done

shift
[ $# -gt 0 ] || set -- create import grow clone linked_clone move live_move snapshot rollback backup recover
for name; do
    "case_$name"
    for vm in $(virsh list --all --name | sort -r); do remove "$vm"; done
    wait_for "$empty"
    [ -z "$(remains)" ] || fail "the storage still has: $(remains)"
done
for name in "${foreign[@]}"; do [ "$(read_mark "$prefix$name")" = 9 ] || fail "$name was changed"; done
echo passed
