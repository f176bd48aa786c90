---
- name: Create the directory of the sources
  ansible.builtin.file:
    path: "{{ mesh_server_source_dir }}"
    state: directory
    owner: root
    group: root
    mode: "0755"

# The server reads these files at each use, so a change needs no restart. In check mode its user may not exist yet.
- name: Install the credentials of the sources
  ansible.builtin.copy:
    content: "{{ mesh_server_source_files[item] }}"
    dest: "{{ mesh_server_source_dir }}/{{ item }}"
    owner: "{{ omit if ansible_check_mode else 'ironmesh-server' }}"
    group: root
    mode: "0600"
  loop: "{{ mesh_server_source_files | list }}"
  no_log: true
  diff: false

- name: Install the list of sources
  ansible.builtin.copy:
    content: "{{ {'sources': mesh_server_sources, 'forget': mesh_server_forgotten_sources} | to_json | from_json | to_nice_yaml }}"
    dest: "{{ mesh_server_source_dir }}/sources.yaml"
    owner: root
    group: root
    mode: "0644"
    validate: sh -c 'echo "sources $0" | {{ mesh_server_executable }} server --check-config /dev/stdin' %s
  notify: Restart the server
