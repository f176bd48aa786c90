---
# Exit code 5: the drain is in effect, but traffic remains.
- name: Drain the host, and wait until the traffic has ended
  ansible.builtin.command:
    cmd: >-
      meshctl host drain {{ mesh_agent_host | quote }} -o json
      --timeout {{ mesh_agent_drain_seconds }}s --delay {{ mesh_agent_drain_delay_seconds }}s
      {{ '--skip-check' if mesh_agent_drain_skip_check | bool else '' }}
  environment:
    PATH: "{{ mesh_agent_path }}"
    IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
  delegate_to: "{{ mesh_agent_server }}"
  register: mesh_agent_drain
  changed_when: mesh_agent_drain.rc in [0, 5] and (mesh_agent_drain.stdout | from_json).isChanged
  failed_when: mesh_agent_drain.rc not in ([0, 5] if mesh_agent_drain_ignore_traffic | bool else [0])
  when: not ansible_check_mode
