---
namespace: ironmesh
name: mesh
version: 0.2.0
readme: README.md
authors:
  - Ironmesh
description: Installs and configures Ironmesh, a service mesh for VMs and bare metal.
license:
  - Apache-2.0
tags:
  - infrastructure
  - linux
  - networking
  - security
# The project has no public repository URL yet.
repository: ""
dependencies: {}
build_ignore:
  - .ansible
  - .ansible-lint
