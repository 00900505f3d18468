---
# Sets peerage_seed to a member that can invite this host, and creates the cluster if there is none.
- name: Check that the host is in the cluster's group
  ansible.builtin.assert:
    that: inventory_hostname in groups.get(peerage_group, [])
    fail_msg: >-
      This host is not in the inventory group '{{ peerage_group }}'. Set peerage_group to the group with all
      hosts of the cluster, or set peerage_join_information.
    quiet: true

# Not run_once, because a play may cover the groups of several clusters.
- name: Choose one new host of the group to act for all
  ansible.builtin.set_fact:
    peerage_first: >-
      {{ groups[peerage_group] | select('in', ansible_play_batch) | map('extract', hostvars)
         | selectattr('peerage_needs_seed') | map(attribute='inventory_hostname') | first }}

# This includes the hosts outside --limit and the current batch. Otherwise a run for one new host would
# create a second cluster.
- name: Read the status of every host of the group  # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ peerage_status_script }}"
  delegate_to: "{{ item }}"
  loop: "{{ groups[peerage_group] }}"
  register: peerage_survey
  check_mode: false
  changed_when: false
  failed_when: false
  ignore_unreachable: true
  when: inventory_hostname == peerage_first

- name: Find the members
  vars:
    peerage_answers: >-
      {{ hostvars[peerage_first].peerage_survey.results | selectattr('rc', 'defined') | selectattr('rc', 'eq', 0) }}
    peerage_clusters: "{{ peerage_answers | map(attribute='stdout') | map('from_json') | map(attribute='datacenter') }}"
  ansible.builtin.set_fact:
    peerage_members: "{{ peerage_answers | zip(peerage_clusters) | selectattr('1') | map(attribute='0.item') }}"
    peerage_cluster_ids: "{{ peerage_clusters | select | map(attribute='id') | unique }}"
    peerage_silent: "{{ groups[peerage_group] | difference(peerage_answers | map(attribute='item')) }}"

- name: Check that the group has at most one cluster
  ansible.builtin.assert:
    that: peerage_cluster_ids | length <= 1
    fail_msg: >-
      The hosts {{ peerage_members | join(', ') }} are not all in the same cluster. Give each cluster its own
      inventory group, and set peerage_group.
    quiet: true

- name: Check that no cluster exists before creating one
  ansible.builtin.assert:
    that: peerage_members | length > 0 or peerage_silent | length == 0
    fail_msg: >-
      No member was found, but {{ peerage_silent | join(', ') }} did not report a status and may be in a cluster.
      Start those hosts and their agents, or take them out of the group '{{ peerage_group }}'.
    quiet: true

- name: Check that a new cluster has a name
  ansible.builtin.assert:
    that: peerage_members | length > 0 or peerage_cluster_name != ''
    fail_msg: >-
      No host of the group '{{ peerage_group }}' is in a cluster. Set peerage_cluster_name to create one, or
      peerage_join_information to join one.
    quiet: true

- name: Create the cluster
  when: peerage_members | length == 0 and inventory_hostname == peerage_first
  block:
    - name: Report the creation
      ansible.builtin.debug:
        msg: Would create the cluster {{ peerage_cluster_name }}
      changed_when: true
      when: ansible_check_mode

    - name: Run peerage create
      ansible.builtin.command:
        argv: [peerage, create, --, "{{ peerage_cluster_name }}"]
      changed_when: true
      when: not ansible_check_mode

    - name: Record the membership
      ansible.builtin.set_fact:
        peerage_state: member

- name: Choose the member that invites
  ansible.builtin.set_fact:
    peerage_seed: "{{ (peerage_members + [peerage_first]) | first }}"
