---
- name: Report the installation in check mode
  ansible.builtin.debug:
    msg: "would install {{ mesh_package | basename }}"
  changed_when: true
  when: ansible_check_mode

- name: Install from a temporary copy
  when: not ansible_check_mode
  vars:
    mesh_package_copy: "/var/cache/{{ mesh_package | basename }}"
  block:
    - name: Copy the package
      ansible.builtin.copy:
        src: "{{ mesh_package }}"
        dest: "{{ mesh_package_copy }}"
        owner: root
        group: root
        mode: "0644"
      changed_when: false

    - name: Install the .deb
      ansible.builtin.apt:
        deb: "{{ mesh_package_copy }}"
        allow_downgrade: true
        install_recommends: false
      when: mesh_package is search('[.]deb$')

    # A locally built package is unsigned. It comes from the control node, which the host trusts already.
    - name: Install the .rpm
      ansible.builtin.dnf:
        name: "{{ mesh_package_copy }}"
        allow_downgrade: true
        disable_gpg_check: true
      when: mesh_package is search('[.]rpm$')
  always:
    - name: Remove the copy
      ansible.builtin.file:
        path: "{{ mesh_package_copy }}"
        state: absent
      changed_when: false
