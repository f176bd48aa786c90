---
- name: Require an executable or a package
  ansible.builtin.assert:
    that: mesh_server_is_packaged or mesh_server_binary | length > 0
    fail_msg: set mesh_package to a package, or mesh_binary to the executable meshctl
    quiet: true

- name: Install the package
  ansible.builtin.include_role:
    name: mesh_package
  when: mesh_server_is_packaged

- name: Install the executable
  ansible.builtin.copy:
    src: "{{ mesh_server_binary }}"
    dest: /usr/local/bin/meshctl
    owner: root
    group: root
    mode: "0755"
    # What does not even run here must not replace what does.
    validate: sh -c 'chmod 0700 "$0" && "$0" version >/dev/null' %s
  when: not mesh_server_is_packaged
  notify: Restart the server

- name: Make directories for units and configuration
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: root
    group: root
    mode: "0755"
  loop:
    - /etc/sysusers.d
    - /etc/tmpfiles.d
    - /etc/ironmesh

- name: Install the unit and its user
  ansible.builtin.copy:
    src: "{{ role_path }}/../../../systemd/{{ item.src }}"
    dest: "{{ item.dest }}"
    owner: root
    group: root
    mode: "0644"
  loop:
    - src: ironmesh-server.sysusers.conf
      dest: /etc/sysusers.d/ironmesh-server.conf
    - src: ironmesh-server.tmpfiles.conf
      dest: /etc/tmpfiles.d/ironmesh-server.conf
    - src: ironmesh-server.service
      dest: /etc/systemd/system/ironmesh-server.service
  loop_control:
    label: "{{ item.dest }}"
  when: not mesh_server_is_packaged
  register: mesh_server_units
  notify: Restart the server

- name: Make the user and the state directory
  ansible.builtin.shell:
    cmd: systemd-sysusers ironmesh-server.conf && systemd-tmpfiles --create ironmesh-server.conf
  changed_when: mesh_server_units is changed
  when: not ansible_check_mode

- name: Install the configuration
  ansible.builtin.template:
    src: server.conf.j2
    dest: /etc/ironmesh/server.conf
    owner: root
    group: root
    mode: "0644"
    validate: "{{ mesh_server_executable }} server --check-config %s"
  notify: Restart the server

- name: Enable and start the server
  ansible.builtin.systemd:
    name: ironmesh-server.service
    enabled: true
    state: started
    daemon_reload: "{{ mesh_server_units.changed }}"
  when: not (ansible_check_mode and (mesh_server_units is changed or mesh_server_is_packaged))

- name: Apply restarts that are due
  ansible.builtin.meta: flush_handlers

- name: Wait until the server can be managed from here
  ansible.builtin.wait_for:
    path: /var/lib/ironmesh/server/local-access.json
    timeout: 30
  when: not ansible_check_mode

# Fails if the token expired or was revoked, and warns on stderr if it ends soon.
- name: Look whether the login is valid
  ansible.builtin.command:
    cmd: meshctl operator list
  environment:
    IRONMESH_CONFIG: "{{ mesh_server_contexts }}"
  register: mesh_server_login
  changed_when: false
  failed_when: false

# The token goes through a pipe: it is no argument and in no log.
- name: Log in as the operator `ansible`
  ansible.builtin.shell:
    cmd: >-
      meshctl operator create ansible --replace --ttl 366d --state-dir /var/lib/ironmesh/server
      | meshctl login https://127.0.0.1:15010
      --ca-sha256 "$(cat /var/lib/ironmesh/server/ca-sha256)"
  environment:
    IRONMESH_CONFIG: "{{ mesh_server_contexts }}"
  register: mesh_server_new_login
  changed_when: true
  until: mesh_server_new_login.rc == 0
  retries: 10
  delay: 1
  when: >-
    not ansible_check_mode and
    (mesh_server_login.rc != 0 or mesh_server_login.stderr is search('ends on'))

- name: Wait until the server answers
  ansible.builtin.command:
    cmd: meshctl status -o json
  environment:
    IRONMESH_CONFIG: "{{ mesh_server_contexts }}"
  register: mesh_server_status
  until: mesh_server_status.stdout is search('"version"')
  retries: 30
  delay: 1
  changed_when: false
  # An agent that refused a configuration is not this server's illness.
  failed_when: mesh_server_status.stdout is not search('"version"')
  when: not ansible_check_mode
