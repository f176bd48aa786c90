---
argument_specs:
  main:
    short_description: Installs the Ironmesh package. The roles mesh_agent and mesh_server include it.
    options:
      mesh_package:
        type: str
        required: true
        description: A .deb or .rpm file on the control node, or the name of a package in the host's repositories.
