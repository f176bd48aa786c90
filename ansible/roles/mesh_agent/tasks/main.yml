---
- name: Require an executable or a package
  ansible.builtin.assert:
    that: mesh_agent_is_packaged or mesh_agent_binary | length > 0
    fail_msg: set mesh_package to a package, or mesh_binary to the executable meshctl
    quiet: true

- name: Look for a firewall program
  ansible.builtin.stat:
    path: /usr/sbin/nft
  register: mesh_agent_nft

- name: Install nftables
  ansible.builtin.apt:
    name: nftables
    state: present
    install_recommends: false
  when: not mesh_agent_nft.stat.exists and not mesh_agent_is_packaged

- name: Require a package for held upgrades
  ansible.builtin.assert:
    that: mesh_agent_is_packaged
    fail_msg: mesh_agent_hold_upgrades needs mesh_package, because only a package keeps the previous executable
  when: mesh_agent_hold_upgrades

# Before the package, whose script reads it.
- name: Make the directory for configuration
  ansible.builtin.file:
    path: /etc/ironmesh
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Hold upgrades for `meshctl upgrade --canary`
  ansible.builtin.copy:
    content: ""
    dest: /etc/ironmesh/hold-upgrades
    force: false
    owner: root
    group: root
    mode: "0644"
  when: mesh_agent_hold_upgrades

- name: Release held upgrades
  ansible.builtin.file:
    path: /etc/ironmesh/hold-upgrades
    state: absent
  when: not mesh_agent_hold_upgrades

- name: Install the package
  ansible.builtin.include_role:
    name: mesh_package
  when: mesh_agent_is_packaged

- name: Install the executable
  ansible.builtin.copy:
    src: "{{ mesh_agent_binary }}"
    dest: /usr/local/bin/meshctl
    owner: root
    group: root
    mode: "0755"
    # What does not even run here must not replace what does.
    validate: sh -c 'chmod 0700 "$0" && "$0" version >/dev/null' %s
  when: not mesh_agent_is_packaged
  notify: Restart the agent

- name: Make directories for units and configuration
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: root
    group: root
    mode: "0755"
  loop:
    - /etc/sysctl.d
    - /etc/sysusers.d
    - /etc/tmpfiles.d

- name: Install the units and the agent's user
  ansible.builtin.copy:
    src: "{{ role_path }}/../../../systemd/{{ item.src }}"
    dest: "{{ item.dest }}"
    owner: root
    group: root
    mode: "0644"
  loop:
    - src: ironmesh-agent.sysusers.conf
      dest: /etc/sysusers.d/ironmesh-agent.conf
    - src: ironmesh-agent.sysctl.conf
      dest: /etc/sysctl.d/ironmesh-agent.conf
    - src: ironmesh-agent.tmpfiles.conf
      dest: /etc/tmpfiles.d/ironmesh-agent.conf
    - src: ironmesh-redirect.service
      dest: /etc/systemd/system/ironmesh-redirect.service
    - src: ironmesh-containers.socket
      dest: /etc/systemd/system/ironmesh-containers.socket
    - src: ironmesh-containers@.service
      dest: /etc/systemd/system/ironmesh-containers@.service
    - src: ironmesh-join.service
      dest: /etc/systemd/system/ironmesh-join.service
    - src: ironmesh-join.timer
      dest: /etc/systemd/system/ironmesh-join.timer
    - src: ironmesh-undo.path
      dest: /etc/systemd/system/ironmesh-undo.path
    - src: ironmesh-undo.service
      dest: /etc/systemd/system/ironmesh-undo.service
    - src: ironmesh-agent.service
      dest: /etc/systemd/system/ironmesh-agent.service
  loop_control:
    label: "{{ item.dest }}"
  # The package has all but the sysctls.
  when: not mesh_agent_is_packaged or item.src is search('sysctl')
  register: mesh_agent_units
  notify: Restart the agent

- name: Look whether programs ask systemd-resolved without DNS
  ansible.builtin.command:
    cmd: grep -Eq '^\s*hosts:.*\sresolve(\s|$)' /etc/nsswitch.conf
  register: mesh_agent_resolved
  changed_when: false
  failed_when: false
  check_mode: false

- name: Make a directory for options of systemd-resolved
  ansible.builtin.file:
    path: /etc/systemd/resolved.conf.d
    state: directory
    owner: root
    group: root
    mode: "0755"
  when: mesh_agent_resolved.rc == 0

- name: Let systemd-resolved ask for names of one label
  ansible.builtin.copy:
    src: "{{ role_path }}/../../../systemd/ironmesh-resolved.conf"
    dest: /etc/systemd/resolved.conf.d/ironmesh.conf
    owner: root
    group: root
    mode: "0644"
  when: mesh_agent_resolved.rc == 0
  notify: Restart systemd-resolved

- name: Make the user and the state directory
  ansible.builtin.shell:
    cmd: systemd-sysusers ironmesh-agent.conf && systemd-tmpfiles --create ironmesh-agent.conf
  changed_when: mesh_agent_units is changed
  when: not ansible_check_mode

- name: Let apps see their callers
  ansible.builtin.command:
    argv: [/lib/systemd/systemd-sysctl, /etc/sysctl.d/ironmesh-agent.conf]
  changed_when: mesh_agent_units is changed

- name: Install the configuration
  ansible.builtin.template:
    src: agent.conf.j2
    dest: /etc/ironmesh/agent.conf
    owner: root
    group: root
    mode: "0644"
    validate: "{{ mesh_agent_executable }} agent --check-config %s"
  notify: Restart the agent

- name: Look whether the host has joined
  ansible.builtin.stat:
    path: /var/lib/ironmesh/agent/host.json
  register: mesh_agent_joined

- name: Join
  when: not mesh_agent_joined.stat.exists and not ansible_check_mode
  block:
    - name: Make a join token
      ansible.builtin.command:
        argv: >-
          {{
            ['meshctl', 'token', 'create', '-o', 'json', '--ttl', '10m', '--host', mesh_agent_host]
            + (['--service-account'] | product(mesh_agent_service_accounts) | list | flatten)
            + (['--address', mesh_agent_address] if mesh_agent_address else [])
          }}
      environment:
        IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
      delegate_to: "{{ mesh_agent_server }}"
      register: mesh_agent_token
      changed_when: true
      no_log: true

    # As the agent's user: its key is made here, and is its own from the first moment.
    - name: Join by the token
      ansible.builtin.command:
        cmd: setpriv --reuid ironmesh --regid ironmesh --clear-groups meshctl join - --no-service
        stdin: "{{ (mesh_agent_token.stdout | from_json).token }}"
        creates: /var/lib/ironmesh/agent/host.json
      register: mesh_agent_join
      # A module's arguments, standard input included, go into the host's journal.
      no_log: true
      failed_when: false

    - name: Stop if the host could not join
      ansible.builtin.fail:
        msg: "{{ mesh_agent_join.stderr | default('meshctl join could not be run') }}"
      when: mesh_agent_join.rc | default(1) != 0

- name: Grant the host its service accounts
  ansible.builtin.command:
    argv: >-
      {{
        ['meshctl', 'grant', 'set' if mesh_agent_exclusive_service_accounts else 'add', '-o', 'json', mesh_agent_host]
        + mesh_agent_service_accounts
      }}
  environment:
    IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
  delegate_to: "{{ mesh_agent_server }}"
  register: mesh_agent_grant
  changed_when: (mesh_agent_grant.stdout | from_json).isChanged
  when:
    - not ansible_check_mode
    - mesh_agent_service_accounts | length > 0 or mesh_agent_exclusive_service_accounts | bool

# Only for the next boot: from now on the agent keeps the rules itself.
- name: Enable the redirect at boot
  ansible.builtin.systemd:
    name: ironmesh-redirect.service
    enabled: true
    daemon_reload: "{{ mesh_agent_units.changed }}"
  when: not (ansible_check_mode and mesh_agent_units is changed)

- name: Let the agent ask for names of containers
  ansible.builtin.systemd:
    name: ironmesh-containers.socket
    enabled: true
    state: started
  when: not (ansible_check_mode and mesh_agent_units is changed)

- name: Enable and start the agent
  ansible.builtin.systemd:
    name: ironmesh-agent.service
    enabled: true
    state: started
  when: not (ansible_check_mode and mesh_agent_units is changed)

- name: Apply restarts that are due
  ansible.builtin.meta: flush_handlers

# The last task: a host that fails it is sick, and the roll stops here.
- name: Wait until the agent serves
  ansible.builtin.command:
    cmd: meshctl status --agent -o json
  register: mesh_agent_status
  until: mesh_agent_status.rc == 0 and mesh_agent_status.stdout is search('"version"') and (mesh_agent_status.stdout | from_json).redirect.isApplied
  retries: "{{ mesh_agent_ready_seconds }}"
  delay: 1
  changed_when: false
  when: not ansible_check_mode
