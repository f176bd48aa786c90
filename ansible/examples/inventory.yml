---
# One config server and two agents. A host's inventory name is its name in the mesh.
all:
  vars:
    # Sends modules over SSH's standard input, so that join tokens are not written to temporary files.
    ansible_pipelining: true
    # The executable, on the control node.
    mesh_binary: "{{ inventory_dir }}/meshctl"
  children:
    mesh_server:
      hosts:
        control-1:
          ansible_host: 10.0.0.5
      vars:
        mesh_server_options:
          - advertise 10.0.0.5
          - log-level info
    mesh_agent:
      hosts:
        web-1:
          ansible_host: 10.0.0.11
          mesh_agent_service_accounts: [default/productpage, default/details]
        db-1:
          ansible_host: 10.0.0.12
          mesh_agent_service_accounts: [default/ratings]
          mesh_agent_options:
            - access-log errors
            - drain-timeout 5s
