// What programs find by name: a service of the mesh once their host has joined, and everything else as before.
import type { Caller, Program, Way } from "./probe.ts";

const MEMBERS: readonly (readonly [Caller, Way])[] = [
  ["host", "name"],
  ["member", "name"],
];
/** Before a host joins there is none to find. */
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
      what: "whether a service of the mesh is found by its name",
      script: finds("nginx"),
      by: MEMBERS,
    },
    { what: "the same by its full name", script: finds("nginx.default.mesh"), by: MEMBERS },
    { what: "the address of a name", script: "getent ahostsv4 $TO | grep STREAM", by: MEMBERS },
    { what: "a name that nobody has", script: "getent hosts nobody.corp.example", by: MEMBERS },
    { what: "the host's own name", script: "getent hosts $(hostname)", by: MEMBERS },
  ],
};
