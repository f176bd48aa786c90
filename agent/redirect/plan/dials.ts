// Isolates the agent's connections to apps, which use their clients' addresses
// (agent/os/tcp/transparent-dial.ts), from other programs' rules.

import { APP_MARK, APP_ZONE } from "../../os/sys/marks.ts";
import { tcp, udp } from "./parts.ts";
import type { Chain } from "./rules.ts";

/**
 * Uses a separate conntrack zone. A client's own connection to the redirect may have the same ports
 * that the agent uses towards the app on its behalf.
 */
const dials = (): Chain => ({
  name: "dials",
  table: "raw",
  entry: { hook: "output", matches: [{ is: "marked", mark: APP_MARK }] },
  rules: [
    {
      matches: [tcp],
      // As in published-ports.ts, some of whose connections also pass here.
      verdict: { is: "zone", zone: APP_ZONE, direction: "original" },
      why: "apps as their callers",
    },
    {
      // Replies to the client's own datagrams look the same, so the zone covers both directions.
      matches: [udp],
      verdict: { is: "zone", zone: APP_ZONE },
      why: "apps as their callers",
    },
  ],
});

/**
 * Skips source NAT. Container hosts masquerade everything from a container's address that leaves by
 * another device, so the app would see the host as its client.
 */
const pastNat = (): Chain => ({
  name: "dials_past_nat",
  table: "nat",
  entry: { hook: "postrouting", matches: [{ is: "marked", mark: APP_MARK }] },
  rules: [{ matches: [], verdict: { is: "keep_source" }, why: "apps as their callers" }],
});

/**
 * Saves the packet's mark to conntrack, because some programs overwrite a packet's mark with its
 * connection's. wg-quick(8) does so for all incoming datagrams, and multi-uplink hosts for all
 * outgoing packets.
 */
const marked = (): Chain => ({
  name: "dials_marked",
  table: "mangle",
  entry: { hook: "output", matches: [{ is: "marked", mark: APP_MARK }, { is: "new" }] },
  rules: [{ matches: [], verdict: { is: "save_mark" }, why: "apps as their callers" }],
});

export const planDials = (): Chain[] => [dials(), pastNat(), marked()];
