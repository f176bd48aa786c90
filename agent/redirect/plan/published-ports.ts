// What the agent sends to a container's published port in a caller's name. The container runtime leads it on to the container, so it must not be local
// by its mark, as what goes to other apps is. The container's answers go to that caller's address, and belong to this host. Conntrack tells them apart.

import {
  APP_MARK,
  APP_ZONE,
  CONTAINER_MARK,
  NEIGHBOUR_MARK,
  PUBLISHED_MARK,
  PUBLISHED_MASK,
} from "../../os/sys/marks.ts";
import type { RedirectInput } from "./input.ts";
import { udp } from "./parts.ts";
import type { Chain, Rule } from "./rules.ts";

const marked = { is: "marked", mark: PUBLISHED_MARK, mask: PUBLISHED_MASK } as const;

/** Programs of root are dialled so, too: on a host without containers as well. */
const isUsed = ({ containerBridges, workloads }: RedirectInput): boolean =>
  containerBridges.length > 0 ||
  workloads.some(({ publishedPorts = [] }) => publishedPorts.length > 0);

export const planPublished = (input: RedirectInput): Chain[] =>
  !isUsed(input)
    ? []
    : [
        {
          name: "published_dials",
          table: "raw",
          entry: { hook: "output", matches: [marked] },
          rules: [
            {
              matches: [],
              // The answers come from elsewhere, and no rule could say there that they are of this zone.
              verdict: { is: "zone", zone: APP_ZONE, direction: "original" },
              why: "published ports as their callers",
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
              why: "to know the answers by",
            },
          ],
        },
        {
          name: "published_in",
          table: "mangle",
          entry: { hook: "prerouting", matches: [{ is: "not_in_loopback" }, { is: "reply" }] },
          rules: [
            {
              matches: [{ is: "connection_marked", mark: PUBLISHED_MARK }],
              verdict: { is: "mark", mark: APP_MARK },
              why: "answers of containers",
            },
            ...input.containerBridges.map(
              (name): Rule => ({
                matches: [
                  { is: "in_interface", name },
                  { is: "connection_marked", mark: PUBLISHED_MARK },
                ],
                verdict: { is: "mark", mark: CONTAINER_MARK + APP_MARK },
                why: "the same",
              }),
            ),
          ],
        },
        {
          // TCP's answers carry the mark by themselves. Last, so that conntrack does not keep it: it knows the next answers by its own.
          name: "published_back",
          table: "mangle",
          isLate: true,
          entry: { hook: "output", matches: [udp, { is: "reply" }] },
          rules: [
            {
              matches: [udp, { is: "connection_marked", mark: PUBLISHED_MARK }],
              verdict: { is: "mark", mark: APP_MARK },
              why: "answers of programs of this host",
            },
          ],
        },
        {
          name: "published_here",
          table: "mangle",
          // In `output` the kernel still shows the device that it had before nat.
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
          name: "published_near",
          table: "nat",
          entry: { hook: "postrouting", matches: [{ is: "marked", mark: NEIGHBOUR_MARK }] },
          rules: [
            {
              matches: [],
              verdict: { is: "masquerade" },
              why: "it would answer its neighbour past this host",
            },
          ],
        },
      ];
