---
# The package's own script upgrades a running agent in place and restarts a running server, so no handler is notified.
- name: Install the package from the host's repositories
  ansible.builtin.package:
    name: "{{ mesh_package }}"
    state: present
  when: mesh_package is not search('[.](deb|rpm)$')

- name: Install the package from a file
  when: mesh_package is search('[.](deb|rpm)$')
  block:
    - name: Read the installed version
      ansible.builtin.command:
        cmd: cat /usr/share/ironmesh/version
      register: mesh_package_version
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Copy and install the file
      ansible.builtin.include_tasks: file.yml
      when: mesh_package_version.stdout not in (mesh_package | basename | regex_findall('^ironmesh[_-]([^_-]+)'))
