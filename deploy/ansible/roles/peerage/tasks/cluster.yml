---
- name: Read the agent's status  # noqa: command-instead-of-shell
  ansible.builtin.shell: "{{ peerage_status_script }}"
  register: peerage_status
  check_mode: false
  changed_when: false
  # In check mode, the role has not started a stopped agent.
  failed_when: peerage_status.rc != 0 and not ansible_check_mode

- name: Record the node's state
  ansible.builtin.set_fact:
    peerage_state: "{{ (peerage_status.stdout | from_json).node.state if peerage_status.rc == 0 else 'stopped' }}"

# A node may have been removed because it was compromised, so only an operator lets it back in. A node that
# left is standalone, with the notice `ended`.
- name: Check that the node has not left or been rejected
  ansible.builtin.assert:
    that: >-
      peerage_state in ['member', 'stopped'] or (peerage_state == 'standalone' and
      'ended' not in (peerage_status.stdout | from_json).notices | map(attribute='kind'))
    fail_msg: >-
      This node left its cluster, or was removed or refused, and the role does not rejoin such a node. Run
      `peerage status` on it for the reason and the steps to rejoin, or take it out of the inventory.
    quiet: true

- name: Record whether the host needs an invitation
  ansible.builtin.set_fact:
    peerage_needs_seed: "{{ peerage_state == 'standalone' and peerage_join_information == '' }}"

- name: Find or create the cluster
  ansible.builtin.include_tasks: seed.yml
  when: peerage_needs_seed

- name: Report the join
  ansible.builtin.debug:
    msg: Would join the cluster
  changed_when: true
  when: peerage_state == 'standalone' and ansible_check_mode

- name: Join the cluster
  ansible.builtin.include_tasks: join.yml
  when: peerage_state == 'standalone' and not ansible_check_mode
