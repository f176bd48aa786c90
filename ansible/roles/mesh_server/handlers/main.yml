---
- name: Restart the server
  ansible.builtin.systemd:
    name: ironmesh-server.service
    state: restarted
    daemon_reload: true
  when: not ansible_check_mode

- name: Reload systemd
  ansible.builtin.systemd:
    daemon_reload: true
