---
- name: Store the drain
  ansible.builtin.command:
    cmd: meshctl host drain {{ mesh_agent_host | quote }} --no-wait -o json {{ '--skip-check' if mesh_agent_drain_force | bool else '' }}
  environment:
    PATH: "{{ mesh_agent_path }}"
    IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
  delegate_to: "{{ mesh_agent_server }}"
  register: mesh_agent_drain
  changed_when: mesh_agent_drain.rc == 0 and (mesh_agent_drain.stdout | from_json).isChanged
  when: not ansible_check_mode

# Exit code 5: the drain is in effect, but traffic remains.
- name: Wait until the traffic has ended
  ansible.builtin.command:
    cmd: >-
      meshctl host drain {{ mesh_agent_host | quote }}
      --timeout {{ mesh_agent_drain_seconds }}s --delay {{ mesh_agent_drain_delay_seconds }}s
  environment:
    PATH: "{{ mesh_agent_path }}"
    IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
  delegate_to: "{{ mesh_agent_server }}"
  register: mesh_agent_drained
  changed_when: false
  failed_when: mesh_agent_drained.rc not in ([0, 5] if mesh_agent_drain_ignore_traffic | bool else [0])
  when: not ansible_check_mode
