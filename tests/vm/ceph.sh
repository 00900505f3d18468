#!/usr/bin/env bash
# Starts a Ceph with cephx, one monitor and one OSD, and creates the pool `vms`: ceph.sh ADDRESS [memstore|bluestore]
# Its files are in /srv/ceph, so that no client finds them by default. /srv/ceph/vms.key has the key of the user `vms`,
# who has only Ceph's profile for RBD. `ceph-admin PROGRAM ...` runs a client as the administrator.
set -euo pipefail
address=$1 dir=/srv/ceph fsid=$(cat /proc/sys/kernel/random/uuid)
mkdir -p $dir/{mon,osd,mgr,no-modules}
cd $dir
export CEPH_CONF=$dir/ceph.conf
cat >ceph.conf <<END
[global]
fsid = $fsid
mon_host = $address
public_addr = $address
keyring = $dir/keyring
run_dir = $dir
log_file = $dir/\$name.log
mon_data = $dir/mon
mon_data_avail_warn = 0
mon_data_avail_crit = 0
mon_cluster_log_to_file = false
mon_warn_on_pool_no_redundancy = false
auth_allow_insecure_global_id_reclaim = false
paxos_propose_interval = ${CEPH_PROPOSE_INTERVAL:-0.05}
mgr_data = $dir/mgr
mgr_module_path = $dir/no-modules
mgr_stats_period = 1
mgr_tick_period = 1
osd_data = $dir/osd
osd_objectstore = ${2:-memstore}
osd_pool_default_size = 1
# These plugins crash on the emulated processor of the test VM.
osd_erasure_code_plugins =
osd_crush_chooseleaf_type = 0
memstore_device_bytes = 2147483648
bluestore_block_size = 10737418240
[client]
public_addr =
log_file =
END
printf '#!/bin/sh\nCEPH_CONF=%s exec "$@"\n' "$CEPH_CONF" | install -m 755 /dev/stdin /usr/local/bin/ceph-admin

add_user() { ceph-authtool keyring --gen-key --name "$@" >/dev/null; }
add_user mon. --create-keyring --cap mon 'allow *'
add_user client.admin --cap mon 'allow *' --cap osd 'allow *' --cap mgr 'allow *'
add_user client.vms --cap mon 'profile rbd' --cap osd 'profile rbd pool=vms, profile rbd pool=data'
add_user osd.0 --cap mon 'profile osd' --cap osd 'allow *' --cap mgr 'profile osd'
add_user mgr.a --cap mon 'profile mgr' --cap osd 'allow *'
ceph-authtool keyring --print-key --name client.vms >vms.key

monmaptool --create --fsid "$fsid" --addv a "[v2:$address:3300,v1:$address:6789]" map >/dev/null
ceph-mon -i a --mkfs --monmap map --keyring keyring
ceph-mon -i a
ceph-mgr -i a
ceph osd create >/dev/null
ceph-osd -i 0 --mkfs
ceph-osd -i 0
ceph osd pool create vms 8
rbd pool init vms
# Ceph reports a pool's usage only once the manager has heard from the OSD.
until ceph df --format json | grep -q '"max_avail":[1-9]'; do sleep 0.5; done
