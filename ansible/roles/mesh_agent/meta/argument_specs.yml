---
argument_specs:
  main:
    short_description: Installs and starts the Ironmesh agent, and joins the host to the mesh.
    options:
      mesh_agent_binary:
        type: path
        description: The executable meshctl on the control node. Defaults to mesh_binary. Required unless mesh_package is set.
      mesh_agent_deno:
        type: path
        description: Deno's executable on the control node, if the binary is meshctl-deno and the host lacks Deno. Defaults to mesh_deno.
      mesh_agent_hold_upgrades:
        type: bool
        default: false
        description: Installs a new package without starting it. `meshctl upgrade` starts it later. Needs mesh_package.
      mesh_agent_environment:
        type: dict
        description: The variables of /etc/ironmesh/agent.env, such as HTTPS_PROXY and NO_PROXY. Defaults to `mesh_environment`.
      mesh_agent_options:
        type: list
        elements: str
        default: []
        description: The lines of /etc/ironmesh/agent.conf. Each is an option of `meshctl agent` without the leading dashes.
      mesh_agent_host:
        type: str
        default: "{{ inventory_hostname }}"
        description: The host's name in the mesh.
      mesh_agent_service_accounts:
        type: list
        elements: str
        default: []
        description: The service accounts (NAMESPACE/ACCOUNT) to grant to this host. Existing grants stay.
      mesh_agent_exclusive_service_accounts:
        type: bool
        default: false
        description: Revokes every service account of the host that mesh_agent_service_accounts does not list.
      mesh_agent_confirm_broken_calls:
        type: bool
        default: false
        description: Grants or revokes a service account, upgrades, or removes some of the agents, even if live calls would fail. Set it for one run.
      mesh_agent_address:
        type: str
        default: ""
        description: The address at which other hosts reach this host's services. Defaults to the address from which the host joins.
      mesh_agent_accepted_gaps:
        type: list
        elements: str
        choices: [table-owner, socket-wildcard]
        default: []
        description: The gaps of the guard with which a host may join, as on RHEL 8 and Debian 11. `meshctl check` names them.
      mesh_agent_attestation:
        type: list
        elements: str
        default: []
        description: Options of `meshctl join` for a join by a rule, such as `--server=URL` and `--ca-sha256=HASH`. The role then creates no token.
      mesh_agent_server:
        type: str
        default: "{{ groups['mesh_server'][0] }}"
        description: The inventory name of the config server that creates the host's join token.
      mesh_agent_ready_seconds:
        type: int
        default: 30
        description: The number of seconds to wait for the agent to become ready before the play fails.
  remove:
    short_description: Removes the host from the mesh, and deletes the agent's files.
    options: {}
  drain:
    short_description: Takes the host out of load balancing, and waits until its traffic has ended.
    options:
      mesh_agent_drain_seconds: &drain_seconds
        type: int
        default: 300
        description: How long to wait for the traffic to end, and for the apps to listen again.
      mesh_agent_drain_delay_seconds: &drain_delay_seconds
        type: int
        default: 7
        description: The time that external load balancers need to remove or add the host.
      mesh_agent_drain_skip_check:
        type: bool
        default: false
        description: Also drains the last healthy endpoint of a service, which causes an outage.
      mesh_agent_drain_ignore_traffic:
        type: bool
        default: false
        description: Continues if traffic remains at the timeout, such as the connections of a pool.
  undrain:
    short_description: Waits until the host's apps listen, and returns the host to load balancing.
    options:
      mesh_agent_drain_seconds: *drain_seconds
      mesh_agent_drain_delay_seconds: *drain_delay_seconds
