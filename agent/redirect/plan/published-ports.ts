// Rules for the agent's traffic to a container's published port on behalf of a client. The
// container runtime forwards it to the container, so its mark must not route it locally, unlike
// traffic to other apps. The container's replies are addressed to the client, but must return to
// this host. Conntrack identifies them.

import {
  APP_MARK,
  APP_ZONE,
  CONTAINER_MARK,
  NEIGHBOUR_MARK,
  PROBE_BIT,
  PUBLISHED_MARK,
  PUBLISHED_MASK,
} from "#agent/os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { udp } from "./parts.ts";
import type { Chain, Rule } from "./rules.ts";

const marked = { is: "marked", mark: PUBLISHED_MARK, mask: PUBLISHED_MASK } as const;
const ofPublished = { is: "connection_marked", mark: PUBLISHED_MARK } as const;

/** Root's programs are dialled this way too, even on a host without containers. */
const isUsed = ({ containerBridges, workloads }: RedirectInput): boolean =>
  containerBridges.length > 0 ||
  workloads.some(({ publishedPorts = [] }) => publishedPorts.length > 0);

export const planPublished = (input: RedirectInput): Chain[] =>
  !isUsed(input)
    ? []
    : [
        {
          name: "published_zone",
          table: "raw",
          entry: { hook: "output", matches: [marked] },
          rules: [
            {
              matches: [],
              // Original direction only. The replies arrive on another path, where no rule could
              // assign them to this zone.
              verdict: { is: "zone", zone: APP_ZONE, direction: "original" },
              why: "agent to published port, from the client address",
            },
          ],
        },
        {
          name: "published_out",
          table: "mangle",
          entry: { hook: "output", matches: [marked] },
          rules: [
            {
              matches: [],
              verdict: { is: "mark_connection", mark: PUBLISHED_MARK },
              why: "identifies the replies",
            },
          ],
        },
        {
          name: "published_in",
          table: "mangle",
          entry: {
            hook: "prerouting",
            matches: [ofPublished, { is: "not_in_loopback" }, { is: "reply" }],
          },
          rules: [
            {
              matches: [],
              verdict: { is: "mark", mark: APP_MARK },
              why: "replies from containers",
            },
            ...input.containerBridges.map(
              (name): Rule => ({
                matches: [{ is: "in_interface", name }],
                verdict: { is: "mark", mark: CONTAINER_MARK | APP_MARK },
                why: "replies from containers",
              }),
            ),
          ],
        },
        {
          // TCP replies get the mark automatically. This chain runs last so that the mark is not
          // saved to conntrack, whose own mark identifies the next replies.
          name: "published_reply",
          table: "mangle",
          isLate: true,
          entry: { hook: "output", matches: [udp, { is: "reply" }] },
          rules: [
            {
              matches: [udp, ofPublished],
              verdict: { is: "mark", mark: APP_MARK },
              why: "replies from local programs",
            },
          ],
        },
        {
          name: "published_local",
          table: "mangle",
          // In `output` the kernel still reports the device chosen before NAT.
          entry: { hook: "postrouting", matches: [marked, { is: "out_loopback" }] },
          rules: [
            {
              matches: [],
              verdict: { is: "mark", mark: APP_MARK },
              why: "a program of this host has that port",
            },
          ],
        },
        {
          name: "published_masq",
          table: "nat",
          entry: {
            hook: "postrouting",
            matches: [{ is: "marked", mark: NEIGHBOUR_MARK, mask: ~PROBE_BIT >>> 0 }],
          },
          rules: [
            {
              matches: [],
              verdict: { is: "masquerade" },
              why: "the reply would bypass this host",
            },
          ],
        },
      ];
