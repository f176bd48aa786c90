// Isolates the agent's connections to apps, which use their clients' addresses
// (agent/os/tcp/transparent-dial.ts), from other programs' rules.

import { APP_MARK, APP_ZONE } from "#agent/os/sys/marks.ts";
import { tcp, udp } from "./parts.ts";
import type { Chain } from "./rules.ts";

/**
 * Uses a separate conntrack zone. A client's own connection to the redirect may have the same ports
 * that the agent uses towards the app on its behalf.
 */
const dials = (): Chain => ({
  name: "app_zone",
  table: "raw",
  entry: { hook: "output", matches: [{ is: "marked", mark: APP_MARK }] },
  rules: [
    {
      matches: [tcp],
      // As in published-ports.ts, some of whose connections also pass here.
      verdict: { is: "zone", zone: APP_ZONE, direction: "original" },
      why: "agent to app, from the client address",
    },
    {
      // Replies to the client's own datagrams look the same, so the zone covers both directions.
      matches: [udp],
      verdict: { is: "zone", zone: APP_ZONE },
      why: "agent to app, from the client address",
    },
  ],
});

/**
 * Skips source NAT. Container hosts masquerade everything from a container's address that leaves by
 * another device, so the app would see the host as its client.
 */
const pastNat = (): Chain => ({
  name: "app_skip_snat",
  table: "nat",
  entry: { hook: "postrouting", matches: [{ is: "marked", mark: APP_MARK }] },
  rules: [
    { matches: [], verdict: { is: "keep_source" }, why: "agent to app, from the client address" },
  ],
});

/**
 * Saves the packet's mark to conntrack, because some programs overwrite a packet's mark with its
 * connection's. wg-quick(8) does so for all incoming datagrams, and multi-uplink hosts for all
 * outgoing packets.
 */
const marked = (): Chain => ({
  name: "app_save_mark",
  table: "mangle",
  entry: { hook: "output", matches: [{ is: "marked", mark: APP_MARK }, { is: "new" }] },
  rules: [
    { matches: [], verdict: { is: "save_mark" }, why: "agent to app, from the client address" },
  ],
});

export const planDials = (): Chain[] => [dials(), pastNat(), marked()];
