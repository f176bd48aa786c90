---
# The context with which the roles run meshctl on a server. The role mesh_server creates it.
mesh_agent_contexts: /etc/ironmesh/operator.json
mesh_agent_is_packaged: "{{ mesh_package | default('') | length > 0 }}"
# The launcher starts the build that the agent runs, which may be older than the package.
mesh_agent_executable: "{{ '/usr/libexec/ironmesh/meshctl' if mesh_agent_is_packaged else '/usr/local/bin/meshctl' }}"
