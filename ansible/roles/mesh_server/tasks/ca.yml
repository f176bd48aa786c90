---
# Servers on one Consul must share one CA, and Consul does not store its keys. This file runs on a server that has no CA yet.
- name: Find the servers that have the CA
  ansible.builtin.stat:
    path: "{{ mesh_server_state }}/ca/root-private.pem"
    get_checksum: false
  delegate_to: "{{ item }}"
  loop: "{{ mesh_server_others }}"
  register: mesh_server_other_cas

- name: Choose the server to copy from
  ansible.builtin.set_fact:
    mesh_server_ca_source: "{{ mesh_server_other_cas.results | selectattr('stat.exists') | map(attribute='item') | first | default('') }}"

- name: Require that only one server creates the CA
  ansible.builtin.assert:
    that: mesh_server_ca_source | length > 0 or ansible_play_batch | intersect(mesh_server_others) | length == 0
    fail_msg: "Several servers would each create a CA. Set `serial: 1` on the play."
    quiet: true

- name: Copy the CA
  ansible.builtin.include_tasks: copy-ca.yml
  when: mesh_server_ca_source | length > 0 and not ansible_check_mode
