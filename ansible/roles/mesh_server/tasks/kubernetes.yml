---
- name: Create the directory of the clusters' CAs
  ansible.builtin.file:
    path: "{{ mesh_server_kubernetes_dir }}"
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Install the CAs of the API servers
  ansible.builtin.copy:
    content: "{{ item.ca }}"
    dest: "{{ mesh_server_kubernetes_dir }}/{{ item.name }}.pem"
    owner: root
    group: root
    mode: "0644"
  loop: "{{ mesh_server_kubernetes_clusters | selectattr('ca', 'defined') | list }}"
  loop_control:
    label: "{{ item.name }}"

- name: Check and connect each cluster
  ansible.builtin.command:
    argv: >-
      {{ [mesh_server_executable, 'cluster', 'connect', item.name, '--api-server', item.api_server, '--token-file', '-']
      + (['--ca-file', mesh_server_kubernetes_dir ~ '/' ~ item.name ~ '.pem'] if item.ca is defined else [])
      + (['--confirm', [mesh_server_resources_confirm] | flatten | join(',')] if mesh_server_resources_confirm else [])
      + (['--now'] if mesh_server_resources_now | bool else [])
      + ['--output', 'json'] + item.options }}
    stdin: "{{ mesh_server_kubernetes_tokens[item.name] | default('') }}"
  environment:
    IRONMESH_CONFIG: "{{ mesh_server_contexts }}"
  loop: "{{ mesh_server_kubernetes_clusters }}"
  register: mesh_server_connected
  changed_when: >-
    'the token is stored' in mesh_server_connected.stderr or mesh_server_connected.stdout is search('"change": "(?!unchanged)')
  # The next task fails instead, because no_log would hide the findings.
  failed_when: false
  no_log: true

- name: Require that all checks have passed
  ansible.builtin.assert:
    that: mesh_server_connected.results | rejectattr('rc', 'eq', 0) | list | length == 0
    fail_msg: "{{ mesh_server_connected.results | rejectattr('rc', 'eq', 0) | map(attribute='stderr') | join(' ') }}"
    quiet: true
