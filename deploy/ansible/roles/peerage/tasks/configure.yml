---
- name: Write the configuration
  ansible.builtin.copy:
    content: "{{ peerage_config }}"
    dest: /etc/peerage/peerage.toml
    owner: root
    group: root
    mode: "0644"
    validate: peerage config show --config %s
  register: peerage_config_file
  when: peerage_config != ''

- name: Enable and start the helper's socket
  ansible.builtin.systemd:
    name: peerage-hands.socket
    enabled: true
    state: started

# Not a handler, because the agent must have its name and addresses before it joins.
- name: Enable and start the agent, or restart it with its new configuration
  ansible.builtin.systemd:
    name: peerage.service
    enabled: true
    state: "{{ 'restarted' if peerage_config_file is changed else 'started' }}"
  throttle: "{{ 1 if peerage_config_file is changed else 0 }}"

- name: Extend the helper's allowlist
  ansible.builtin.command:
    argv: "{{ ['peerage', 'helper', 'allow', '--yes', '--json', '--'] + peerage_allow }}"
  register: peerage_allowlist
  changed_when: peerage_allowlist.rc == 0 and (peerage_allowlist.stdout | from_json).changed
  when: peerage_allow | length > 0 and not ansible_check_mode

- name: Report whether the helper's allowlist lacks entries
  ansible.builtin.command: peerage helper list --json
  register: peerage_allowlist
  check_mode: false
  changed_when: >-
    peerage_allowlist.rc == 0 and
    peerage_allow is not subset(peerage_allowlist.stdout | from_json | selectattr('allowed') | map(attribute='name'))
  when: peerage_allow | length > 0 and ansible_check_mode
