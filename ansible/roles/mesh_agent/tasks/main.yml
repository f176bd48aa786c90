---
- name: Require an executable or a package
  ansible.builtin.assert:
    that: mesh_agent_is_packaged or mesh_agent_binary | length > 0
    fail_msg: Set mesh_package to a package, or mesh_binary to the executable meshctl.
    quiet: true

- name: Check whether SELinux is enforcing
  ansible.builtin.command:
    cmd: grep -sx 1 /sys/fs/selinux/enforce
  register: mesh_agent_selinux
  changed_when: false
  failed_when: false
  check_mode: false
  when: not mesh_agent_is_packaged

- name: Refuse the bare executable under an enforcing SELinux
  ansible.builtin.assert:
    that: mesh_agent_selinux.rc != 0
    fail_msg: SELinux is enforcing, and only the packages have the policy module. Set mesh_package instead of mesh_binary.
    quiet: true
  when: not mesh_agent_is_packaged

- name: Check whether nftables is installed
  ansible.builtin.stat:
    path: /usr/sbin/nft
  register: mesh_agent_nft

- name: Install nftables
  ansible.builtin.package:
    name: nftables
    state: present
  when: not mesh_agent_nft.stat.exists and not mesh_agent_is_packaged

- name: Require a package for held upgrades
  ansible.builtin.assert:
    that: mesh_agent_is_packaged
    fail_msg: mesh_agent_hold_upgrades needs mesh_package, because only a package keeps the previous executable.
  when: mesh_agent_hold_upgrades | bool

# Precedes the package, because the package's script reads the hold file.
- name: Create /etc/ironmesh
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
  when: mesh_agent_hold_upgrades | bool

- name: Release held upgrades
  ansible.builtin.file:
    path: /etc/ironmesh/hold-upgrades
    state: absent
  when: not mesh_agent_hold_upgrades | bool

- name: Install the package
  ansible.builtin.include_role:
    name: ironmesh.mesh.mesh_package
  when: mesh_agent_is_packaged

- name: Install Deno
  ansible.builtin.copy:
    src: "{{ mesh_agent_deno }}"
    dest: /usr/local/bin/deno
    owner: root
    group: root
    mode: "0755"
    validate: sh -c 'chmod 0700 "$0" && "$0" --version >/dev/null' %s
  when: mesh_agent_deno | length > 0
  notify: Update the agent

- name: Install the executable
  ansible.builtin.copy:
    src: "{{ mesh_agent_binary }}"
    dest: /usr/local/bin/meshctl
    owner: root
    group: root
    mode: "0755"
    # Keeps the installed executable if the new one cannot run on this host.
    validate: sh -c 'chmod 0700 "$0" && "$0" version >/dev/null' %s
  when: not mesh_agent_is_packaged
  notify: Update the agent

# On a host that also runs a config server, the role mesh_server has already replaced the executable.
# Under Deno, meshctl is an open file of the process.
- name: Check whether the agent runs a replaced executable
  ansible.builtin.shell:
    cmd: >-
      cd "/proc/$(systemctl show --property MainPID --value ironmesh-agent.service)"
      && find exe fd -lname '/usr/local/bin/* (deleted)'
  register: mesh_agent_running
  changed_when: mesh_agent_running.stdout | length > 0
  failed_when: false
  check_mode: false
  when: not mesh_agent_is_packaged
  notify: Update the agent

- name: Create the configuration directories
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

- name: Install the systemd files
  ansible.builtin.copy:
    src: "{{ item.src }}"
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
    - src: ironmesh-saved-firewall.path
      dest: /etc/systemd/system/ironmesh-saved-firewall.path
    - src: ironmesh-saved-firewall.service
      dest: /etc/systemd/system/ironmesh-saved-firewall.service
    - src: ironmesh-agent.service
      dest: /etc/systemd/system/ironmesh-agent.service
  loop_control:
    label: "{{ item.dest }}"
  # The package contains all of these files except the sysctl settings.
  when: not mesh_agent_is_packaged or item.src is search('sysctl')
  register: mesh_agent_units
  notify: Update the agent

- name: Check whether NSS queries systemd-resolved
  ansible.builtin.command:
    cmd: grep -Eq '^\s*hosts:.*\sresolve(\s|$)' /etc/nsswitch.conf
  register: mesh_agent_resolved
  changed_when: false
  failed_when: false
  check_mode: false

- name: Create the drop-in directory of systemd-resolved
  ansible.builtin.file:
    path: /etc/systemd/resolved.conf.d
    state: directory
    owner: root
    group: root
    mode: "0755"
  when: mesh_agent_resolved.rc == 0

- name: Let systemd-resolved send single-label names to DNS
  ansible.builtin.copy:
    src: ironmesh-resolved.conf
    dest: /etc/systemd/resolved.conf.d/ironmesh.conf
    owner: root
    group: root
    mode: "0644"
  when: mesh_agent_resolved.rc == 0
  notify: Restart systemd-resolved

- name: Create the user and the state directory
  ansible.builtin.shell:
    cmd: systemd-sysusers ironmesh-agent.conf && systemd-tmpfiles --create ironmesh-agent.conf
  changed_when: mesh_agent_units is changed
  when: not ansible_check_mode

- name: Apply the sysctl settings that preserve client addresses
  ansible.builtin.command:
    argv: [/lib/systemd/systemd-sysctl, /etc/sysctl.d/ironmesh-agent.conf]
  changed_when: mesh_agent_units is changed

- name: Install the environment
  ansible.builtin.copy:
    content: |
      # Managed by Ansible. Change mesh_agent_environment instead of this file.
      {% for name, value in mesh_agent_environment | dictsort %}
      {{ name }}={{ value | string | to_json(ensure_ascii=false) }}
      {% endfor %}
    dest: /etc/ironmesh/agent.env
    owner: root
    group: root
    mode: "0600"
  when: mesh_agent_environment | length > 0
  no_log: true
  diff: false
  register: mesh_agent_environment_file
  notify: Update the agent

- name: Remove an unused environment
  ansible.builtin.file:
    path: /etc/ironmesh/agent.env
    state: absent
  when: mesh_agent_environment | length == 0
  register: mesh_agent_environment_removal
  notify: Update the agent

- name: Install the configuration
  ansible.builtin.template:
    src: agent.conf.j2
    dest: /etc/ironmesh/agent.conf
    owner: root
    group: root
    mode: "0644"
    validate: "{{ mesh_agent_executable }} agent --check-config %s"
  notify: Update the agent

- name: Check whether the host has joined
  ansible.builtin.stat:
    path: /var/lib/ironmesh/agent/host.json
  register: mesh_agent_joined

- name: Join the mesh by a rule
  when: not mesh_agent_joined.stat.exists and not ansible_check_mode and mesh_agent_attestation | length > 0
  block:
    - name: Refuse an address, which only a token can state
      ansible.builtin.assert:
        that: mesh_agent_address | length == 0
        fail_msg: mesh_agent_address needs a join token. Remove it, or remove mesh_agent_attestation.
        quiet: true

    # Runs as root, because the agent's user cannot read the machine's key or use its TPM.
    - name: Join with the machine's evidence
      ansible.builtin.command:
        argv: >-
          {{
            ['meshctl', 'join', '--no-service', '--no-check', '--name', mesh_agent_host]
            + mesh_agent_attestation
            + (['--accept-gap', mesh_agent_accepted_gaps | join(',')] if mesh_agent_accepted_gaps else [])
          }}
        creates: /var/lib/ironmesh/agent/host.json
      environment:
        PATH: "{{ mesh_agent_path }}"

- name: Give the host's keys to the agent's user
  ansible.builtin.command:
    cmd: chown --changes --no-dereference --recursive --from root ironmesh:ironmesh /var/lib/ironmesh/agent
  register: mesh_agent_chown
  changed_when: mesh_agent_chown.stdout | length > 0
  when:
    - not ansible_check_mode and mesh_agent_attestation | length > 0
    - not mesh_agent_joined.stat.exists or mesh_agent_joined.stat.uid == 0

- name: Join the mesh
  when: not mesh_agent_joined.stat.exists and not ansible_check_mode and mesh_agent_attestation | length == 0
  block:
    - name: Create a join token
      ansible.builtin.command:
        argv: >-
          {{
            ['meshctl', 'host', 'token', 'create', '-o', 'json', '--ttl', '10m', '--host', mesh_agent_host]
            + (['--service-account'] | product(mesh_agent_service_accounts) | list | flatten)
            + (['--address', mesh_agent_address] if mesh_agent_address else [])
          }}
      environment:
        PATH: "{{ mesh_agent_path }}"
        IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
      delegate_to: "{{ mesh_agent_server }}"
      register: mesh_agent_token
      changed_when: true
      no_log: true

    # Runs as the agent's user, so that this user owns the host's key from its creation. The capability lets it probe the kernel.
    - name: Join with the token
      ansible.builtin.command:
        cmd: >-
          setpriv --reuid ironmesh --regid ironmesh --clear-groups --inh-caps +net_admin --ambient-caps +net_admin
          meshctl join - --no-service
          {{ '--accept-gap ' ~ mesh_agent_accepted_gaps | join(',') if mesh_agent_accepted_gaps else '' }}
        stdin: "{{ (mesh_agent_token.stdout | from_json).token }}"
        creates: /var/lib/ironmesh/agent/host.json
      environment:
        PATH: "{{ mesh_agent_path }}"
      register: mesh_agent_join
      # Ansible would log the module's arguments, including stdin, to the host's journal.
      no_log: true
      failed_when: false

    - name: Fail if the host could not join
      ansible.builtin.fail:
        msg: "{{ mesh_agent_join.stderr | default('meshctl join could not be run') }}"
      when: mesh_agent_join.rc | default(1) != 0

- name: Grant the host its service accounts
  ansible.builtin.command:
    argv: >-
      {{
        ['meshctl', 'host', 'grant', 'set' if mesh_agent_exclusive_service_accounts | bool else 'add', '-o', 'json', mesh_agent_host]
        + mesh_agent_service_accounts
        + (['--yes'] if mesh_agent_confirm_broken_calls | bool else [])
      }}
  environment:
    PATH: "{{ mesh_agent_path }}"
    IRONMESH_CONFIG: "{{ mesh_agent_contexts }}"
  delegate_to: "{{ mesh_agent_server }}"
  register: mesh_agent_grant
  changed_when: mesh_agent_grant.rc == 0 and (mesh_agent_grant.stdout | from_json).isChanged
  when:
    - not ansible_check_mode
    - mesh_agent_service_accounts | length > 0 or mesh_agent_exclusive_service_accounts | bool

# Not started now, because the running agent installs the rules itself.
- name: Enable the redirect at boot
  ansible.builtin.systemd:
    name: ironmesh-redirect.service
    enabled: true
    daemon_reload: "{{ mesh_agent_units.changed }}"
  when: not (ansible_check_mode and mesh_agent_units is changed)

- name: Keep the mesh's rules out of the saved firewall
  ansible.builtin.systemd:
    name: ironmesh-saved-firewall.path
    state: started
  when: not (ansible_check_mode and mesh_agent_units is changed)

- name: Enable the socket for container discovery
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
  register: mesh_agent_service
  when: not (ansible_check_mode and mesh_agent_units is changed)

- name: Run pending reloads and restarts
  ansible.builtin.meta: flush_handlers

# The health check of the rolling update: a failure stops the play.
- name: Wait until the agent is ready
  ansible.builtin.command:
    cmd: meshctl status --agent -o json
  environment:
    PATH: "{{ mesh_agent_path }}"
  register: mesh_agent_status
  # A gateway's certificates and routes may come later, and one broken site must not block updates.
  failed_when: >-
    mesh_agent_status.stdout is not search('"version"')
    or not (mesh_agent_status.stdout | from_json).redirect.isApplied
    or (mesh_agent_status.stdout | from_json).problems | length > 0
    or (mesh_agent_status.stdout | from_json).warnings | rejectattr('code', 'match', 'gateway_|memory_lock_') | list | length > 0
  until: mesh_agent_status is not failed
  retries: "{{ mesh_agent_ready_seconds }}"
  delay: 1
  changed_when: false
  when: not ansible_check_mode
