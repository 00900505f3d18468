---
- name: Gather the processor and the package manager
  ansible.builtin.setup:
    gather_subset: ["!all", "!min", platform, pkg_mgr]
  when: ansible_facts.architecture is undefined or ansible_facts.pkg_mgr is undefined

- name: Check that the host is supported
  ansible.builtin.assert:
    that: (peerage_package_format ~ '-' ~ ansible_facts.architecture) in peerage_file_patterns
    fail_msg: >-
      The role supports apt and dnf on x86_64 and aarch64, but this host has {{ ansible_facts.pkg_mgr }} on
      {{ ansible_facts.architecture }}, and peerage_package_format is '{{ peerage_package_format }}'.
      Set that to deb or rpm, or install from the tarball.
    quiet: true

- name: Query the installed version
  ansible.builtin.command:
    argv: "{{ peerage_version_queries[peerage_package_format] }}"
  register: peerage_query
  check_mode: false
  changed_when: false
  failed_when: peerage_query.rc not in [0, 1]

- name: Find the package file
  ansible.builtin.set_fact:
    peerage_pattern: "{{ peerage_file_patterns[peerage_package_format ~ '-' ~ ansible_facts.architecture] }}"
    peerage_files: "{{ query('ansible.builtin.fileglob', peerage_package_dir ~ '/peerage*') }}"
    peerage_installed_version: "{{ peerage_query.stdout | regex_findall('^installed (.+)') | join }}"

- name: Check that exactly one package file fits the host
  ansible.builtin.assert:
    that: peerage_files | map('basename') | select('match', peerage_pattern) | length == 1
    fail_msg: >-
      {{ peerage_package_dir }} must have exactly one .{{ peerage_package_format }} file for
      {{ ansible_facts.architecture }}. Set peerage_package_dir to the output of deploy/build/release.
    quiet: true

- name: Install or upgrade the package
  vars:
    peerage_file: "{{ peerage_files | map('basename') | select('match', peerage_pattern) | first }}"
    peerage_version: "{{ peerage_file | regex_findall(peerage_pattern) | first }}"
  # Packages write the pre-release 1.0.0-rc.1 as 1.0.0~rc.1. A newer version is never downgraded.
  when: >-
    peerage_installed_version == '' or
    peerage_installed_version | replace('~', '-') is version(peerage_version | replace('~', '-'), '<', version_type='semver')
  block:
    - name: Report the installation
      ansible.builtin.debug:
        msg: Would install {{ peerage_file }}
      changed_when: true
      when: ansible_check_mode

    - name: Copy and install the file
      ansible.builtin.include_tasks: package.yml
      when: not ansible_check_mode
