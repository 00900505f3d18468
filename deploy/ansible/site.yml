---
# Installs peerage on the hosts of the group `peerage`, and forms a cluster from them.
- name: Install peerage and form a cluster
  hosts: peerage
  become: true
  roles:
    - peerage
