---
# The rebooted host may be the config server.
- name: Wait for the config server
  ansible.builtin.command:
    cmd: meshctl auth whoami
  environment:
    PATH: "{{ mesh_agent_path }}"
    IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
  delegate_to: "{{ mesh_agent_server }}"
  register: mesh_agent_operator
  until: mesh_agent_operator.rc == 0
  retries: "{{ mesh_agent_drain_seconds }}"
  delay: 1
  changed_when: false
  when: not ansible_check_mode

- name: End the drain once the apps listen
  ansible.builtin.command:
    cmd: >-
      meshctl host undrain {{ mesh_agent_host | quote }} -o json
      --timeout {{ mesh_agent_drain_seconds }}s --delay {{ mesh_agent_drain_delay_seconds }}s
  environment:
    PATH: "{{ mesh_agent_path }}"
    IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
  delegate_to: "{{ mesh_agent_server }}"
  register: mesh_agent_undrain
  changed_when: mesh_agent_undrain.rc == 0 and (mesh_agent_undrain.stdout | from_json).isChanged
  when: not ansible_check_mode
