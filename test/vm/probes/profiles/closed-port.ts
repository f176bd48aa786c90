// The usual few programs, plus one whose port the firewall blocks. Declaring that port must not
// open it.

import type { Program } from "#test/vm/probes/probe.ts";
import { FEW } from "#test/vm/probes/profile.ts";

const CLOSED: Program = {
  name: "closed-port",
  packages: ["prometheus-node-exporter"],
  services: ["prometheus-node-exporter"],
  user: "prometheus",
  ports: [{ port: 9100, protocol: "HTTP" }],
  isClosed: true,
  probes: [
    {
      what: "a port that the firewall keeps closed",
      script: "curl -s -m 2 -o /dev/null -w '%{http_code}' http://$AT:9100/",
      by: [
        ["host", "ipv4"],
        ["member", "ipv4"],
        ["container", "ipv4"],
        ["outsider", "ipv4"],
        ["outsider", "ipv6"],
      ],
    },
  ],
};

export const BEHIND_FIREWALL: readonly Program[] = [...FEW, CLOSED];
