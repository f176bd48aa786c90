---
# Finds meshctl with or without a package, also on the server's host. Red Hat's sudo omits /usr/local/bin.
mesh_agent_path: /usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
# The context with which the roles run meshctl on a server. The role mesh_server creates it.
mesh_agent_contexts: /etc/ironmesh/operator.json
mesh_agent_is_packaged: "{{ mesh_package | default('') | length > 0 }}"
# The launcher starts the build that the agent runs, which may be older than the package.
mesh_agent_executable: "{{ '/usr/libexec/ironmesh/meshctl' if mesh_agent_is_packaged else '/usr/local/bin/meshctl' }}"
