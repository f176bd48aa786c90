// What the agent sends to apps in their callers' names (agent/os/tcp/transparent-dial.ts), kept apart from what other programs' rules do.

import { APP_MARK, APP_ZONE } from "../../os/sys/marks.ts";
import { tcp, udp } from "./parts.ts";
import type { Chain } from "./rules.ts";

/** A caller's own connection to the redirect may have the very ports that the agent uses towards the app in its name. */
const dials = (): Chain => ({
  name: "dials",
  table: "raw",
  entry: { hook: "output", matches: [{ is: "marked", mark: APP_MARK }] },
  rules: [
    {
      matches: [tcp],
      // As in published-ports.ts, some of whose connections come here.
      verdict: { is: "zone", zone: APP_ZONE, direction: "original" },
      why: "apps as their callers",
    },
    {
      // Answers to the caller's own datagrams look the same, so these are told apart too.
      matches: [udp],
      verdict: { is: "zone", zone: APP_ZONE },
      why: "apps as their callers",
    },
  ],
});

/** Hosts with containers translate whatever comes from a container's address and leaves by another device: the app saw the host call. */
const pastNat = (): Chain => ({
  name: "dials_past_nat",
  table: "nat",
  entry: { hook: "postrouting", matches: [{ is: "marked", mark: APP_MARK }] },
  rules: [{ matches: [], verdict: { is: "keep_source" }, why: "apps as their callers" }],
});

/** Some programs replace each packet's mark by its connection's: wg-quick(8) that of all datagrams that arrive, hosts with several uplinks that of all that
 *  leave. So conntrack keeps the same mark as the packet. */
const marked = (): Chain => ({
  name: "dials_marked",
  table: "mangle",
  entry: { hook: "output", matches: [{ is: "marked", mark: APP_MARK }, { is: "new" }] },
  rules: [{ matches: [], verdict: { is: "save_mark" }, why: "apps as their callers" }],
});

export const planDials = (): Chain[] => [dials(), pastNat(), marked()];
