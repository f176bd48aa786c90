---
# Copies the CA from mesh_server_ca_source to this server, through the control node.
# root-private.pem is last: the next run repeats an interrupted copy, because that file is missing.
- name: Read the CA
  ansible.builtin.slurp:
    src: "{{ item }}"
  delegate_to: "{{ mesh_server_ca_source }}"
  loop: >-
    {{
      ['trust-domain', 'mesh-secret', 'endorsement-key.pem', 'intermediate.pem', 'root-private.pem']
      | map('regex_replace', '^', mesh_server_state ~ '/ca/') | list
    }}
  register: mesh_server_shared
  no_log: true

- name: Create the CA's directory
  ansible.builtin.file:
    path: "{{ mesh_server_state }}/ca"
    state: directory
    follow: false
    owner: ironmesh-server
    group: ironmesh-server
    mode: "0700"

- name: Write the CA
  ansible.builtin.copy:
    content: "{{ item.content | b64decode | string }}"
    dest: "{{ item.item }}"
    owner: ironmesh-server
    group: root
    mode: "0600"
  loop: "{{ mesh_server_shared.results }}"
  no_log: true
  diff: false
