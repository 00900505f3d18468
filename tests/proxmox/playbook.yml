---
- name: Create guests and snapshots
  hosts: localhost
  gather_facts: false
  module_defaults:
    group/community.proxmox.proxmox:
      validate_certs: false
  tasks:
    - name: Create a VM
      community.proxmox.proxmox_kvm:
        node: pve-1
        name: base
        memory: 64
        scsi: {scsi0: "local:0,import-from=local:import/disk.qcow2"}
        ide: {ide2: "local:cloudinit"}
        net: {net0: "virtio,bridge=backend"}
        ciuser: ada
        tags: [web]
        pool: dev
    - name: Clone it
      community.proxmox.proxmox_kvm: {node: pve-1, clone: base, name: copy, newid: 410, timeout: 120}
    - name: Start the clone
      community.proxmox.proxmox_kvm: {node: pve-1, name: copy, state: started}
    - name: Add a card
      community.proxmox.proxmox_nic: {name: base, interface: net1, bridge: backend}
    - name: Add a disk
      community.proxmox.proxmox_disk: {name: base, disk: scsi1, storage: local, size: "1", ssd: true}
    - name: Create a container
      community.proxmox.proxmox:
        node: pve-1
        vmid: 400
        hostname: box
        ostemplate: local:vztmpl/tiny.tar.gz
        disk: local:1
        onboot: true
        memory: 64
        password: quiet harbour with 3 boats
        netif: {net0: "name=eth0,bridge=backend,ip=10.7.0.5/24"}
        timeout: 120
    - name: Start it
      community.proxmox.proxmox: {vmid: 400, state: started}
    - name: Take snapshots
      community.proxmox.proxmox_snap: {hostname: "{{ item }}", snapname: clean}
      loop: [base, box]
