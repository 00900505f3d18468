---
# Join Information is a secret. It is passed on stdin, and the tasks that see it have no_log. That also hides
# their errors, so separate tasks report stderr, which never has the secret.
- name: Create a single-use invitation
  ansible.builtin.command: peerage invite --uses 1 --ttl 15m --json
  delegate_to: "{{ peerage_seed | default(inventory_hostname) }}"
  register: peerage_invitation
  no_log: true
  changed_when: true
  failed_when: false
  when: peerage_needs_seed

- name: Report a failed invitation
  ansible.builtin.fail:
    msg: "`peerage invite` failed on {{ peerage_seed }}: {{ peerage_invitation.stderr | default('') }}"
  when: peerage_needs_seed and peerage_invitation.rc | default(1) != 0

- name: Run peerage join
  ansible.builtin.command:
    argv: [peerage, join, --yes, "-"]
    stdin: "{{ (peerage_invitation.stdout | from_json).token if peerage_needs_seed else peerage_join_information }}"
  register: peerage_join
  no_log: true
  changed_when: peerage_join.rc | default(1) == 0
  failed_when: false

- name: Handle a failed join
  when: peerage_join is not changed
  block:
    - name: Report the failed join
      ansible.builtin.fail:
        msg: "`peerage join` failed: {{ peerage_join.stderr | default('') }}"
  always:
    - name: Revoke the unused invitation
      ansible.builtin.command:
        argv: [peerage, invite, remove, "{{ (peerage_invitation.stdout | from_json).id }}"]
      delegate_to: "{{ peerage_seed | default(inventory_hostname) }}"
      changed_when: true
      when: peerage_needs_seed
