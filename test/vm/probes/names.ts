// Probes of name resolution: mesh services resolve once the host has joined, and all other names
// resolve as before.
import type { Caller, Program, Way } from "./probe.ts";

const MEMBERS: readonly (readonly [Caller, Way])[] = [
  ["host", "name"],
  ["member", "name"],
];
/**
 * Prints "yes" if the service is reachable by name. Before the host joins there is no such name, so
 * it prints "yes" too.
 */
const finds = (name: string): string =>
  `command -v meshctl > /dev/null || exec echo yes; curl -s -m 5 -o /dev/null http://${name}:8081/ && echo yes || echo no`;

export const NAMES: Program = {
  name: "names",
  packages: [],
  services: [],
  user: "root",
  ports: [],
  probes: [
    {
      what: "a lookup of a mesh service's short name",
      script: finds("nginx"),
      by: MEMBERS,
    },
    {
      what: "a lookup of a mesh service's full name",
      script: finds("nginx.default.mesh"),
      by: MEMBERS,
    },
    { what: "the address of a name", script: "getent ahostsv4 $TO | grep STREAM", by: MEMBERS },
    { what: "a name that does not exist", script: "getent hosts nobody.corp.example", by: MEMBERS },
    { what: "the host's own name", script: "getent hosts $(hostname)", by: MEMBERS },
  ],
};
