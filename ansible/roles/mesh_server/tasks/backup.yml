---
- name: Require public keys for the backups
  ansible.builtin.assert:
    that: mesh_server_backup_recipients | reject('match', 'age1[a-z0-9]+$') | list | length == 0
    fail_msg: Each of mesh_server_backup_recipients must be a public key from `meshctl server backup-key`.
    quiet: true

# Red Hat has no /var/backups. The next task would give a missing parent to the server's user.
- name: Create the parent of the backup directory
  ansible.builtin.command:
    argv: [install, -d, -m, "0755", "{{ mesh_server_backup_dir | dirname }}"]
    creates: "{{ mesh_server_backup_dir | dirname }}"

- name: Create the backup directory
  ansible.builtin.file:
    path: "{{ mesh_server_backup_dir }}"
    state: directory
    owner: "{{ omit if ansible_check_mode else 'ironmesh-server' }}"
    mode: "0700"

- name: Install the backup units
  ansible.builtin.template:
    src: ironmesh-backup.{{ item }}.j2
    dest: /etc/systemd/system/ironmesh-backup.{{ item }}
    owner: root
    group: root
    mode: "0644"
  loop: [service, timer]
  register: mesh_server_backup_units

- name: Start the backup timer
  ansible.builtin.systemd:
    name: ironmesh-backup.timer
    enabled: true
    state: "{{ 'restarted' if mesh_server_backup_units.changed else 'started' }}"
    daemon_reload: "{{ mesh_server_backup_units.changed }}"
  when: not ansible_check_mode

# A wrong key then fails this run, instead of the first scheduled backup.
- name: Take a backup with the new settings
  ansible.builtin.systemd:
    name: ironmesh-backup.service
    state: started
  when: not ansible_check_mode and mesh_server_backup_units is changed
