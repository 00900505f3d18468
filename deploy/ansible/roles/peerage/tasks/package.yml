---
- name: Create a temporary directory
  ansible.builtin.tempfile:
    state: directory
    prefix: peerage-package.
  register: peerage_temporary

# An upgrade restarts the agent, so it runs on one host at a time.
- name: Install from the temporary directory
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ peerage_package_dir }}/{{ peerage_file }}"
        dest: "{{ peerage_temporary.path }}/{{ peerage_file }}"
        mode: "0644"
      diff: false

    - name: Install the .deb
      ansible.builtin.apt:
        deb: "{{ peerage_temporary.path }}/{{ peerage_file }}"
      throttle: "{{ 1 if peerage_installed_version else 0 }}"
      when: peerage_package_format == 'deb'

    - name: Install the .rpm
      ansible.builtin.dnf:
        name: "{{ peerage_temporary.path }}/{{ peerage_file }}"
        state: present
        # The release files are not signed. This one comes from the controller.
        disable_gpg_check: true
        # That option also covers dependencies, so none may come from a repository.
        disablerepo: "*"
      throttle: "{{ 1 if peerage_installed_version else 0 }}"
      when: peerage_package_format == 'rpm'
  always:
    - name: Delete the temporary directory
      ansible.builtin.file:
        path: "{{ peerage_temporary.path }}"
        state: absent
