---
# systemd keeps the listeners open during the restart, so new connections wait for the new process.
- name: Restart the agent
  ansible.builtin.systemd:
    name: ironmesh-agent.service
    state: restarted
    daemon_reload: true
  when: not ansible_check_mode

# The systemd module would also start a service that was stopped on purpose.
- name: Restart systemd-resolved # noqa: command-instead-of-module
  ansible.builtin.command:
    cmd: systemctl try-restart systemd-resolved
  changed_when: true
