---
# Finds meshctl with or without a package, also on the server's host. Red Hat's sudo omits /usr/local/bin.
mesh_agent_path: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# The context with which the roles run meshctl on a server. The role mesh_server creates it.
mesh_agent_contexts: /etc/ironmesh/operator.json
mesh_agent_is_packaged: "{{ mesh_package | default('') | length > 0 }}"
# The launcher starts the build that the agent runs, which may be older than the package.
mesh_agent_executable: "{{ '/usr/libexec/ironmesh/meshctl' if mesh_agent_is_packaged else '/usr/local/bin/meshctl' }}"
# The running agent's executable is no longer the one at its path.
mesh_agent_is_replaced: "{{ mesh_agent_running is changed }}"
# The agent was not running before this play, so it has read all files.
mesh_agent_is_new: "{{ mesh_agent_service.status.ActiveState | default('') in ['inactive', 'failed'] }}"
# systemd applies these only at a start: the environment, the unit, the user and the directories of the sandbox.
mesh_agent_needs_restart: >-
  {{
    mesh_agent_environment_file is changed or mesh_agent_environment_removal is changed
    or mesh_agent_units.results | select('changed') | map(attribute='item.src')
    | select('search', 'agent[.](service|sysusers|tmpfiles)') | list | length > 0
  }}
# A restart follows the exit code 6. meshctl 0.1.0 exits with 1 instead, and with 2 for --keep-build.
mesh_agent_has_reload_failed: "{{ mesh_agent_reload.rc | default(0) not in [0, 2, 6] and 'restart required' not in mesh_agent_reload.stderr }}"
