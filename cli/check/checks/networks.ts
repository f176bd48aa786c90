// Checks the gateways through which this host reaches other networks.

import type { Facts } from "#cli/check/facts.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";

const { ok, warning, error } = findingsFor("networks");

export function checkNetworks({ gateways }: Facts): readonly Finding[] {
  if (gateways.length === 0) return [];
  const textOf = ({ address, port }: Facts["gateways"][number]): string =>
    `${address} port ${port}`;
  const silent = gateways.filter(({ isReachable }) => !isReachable);
  const open = gateways.filter(({ isReachable }) => isReachable);
  const next = "allow this host to reach that port; test it with nc -vz ADDRESS PORT";
  if (open.length === 0)
    return [
      error(
        "gateways",
        `no gateway of another network answers: ${silent.map(textOf).join(", ")}`,
        next,
      ),
    ];
  return [
    ok("gateways", `other networks are reached through ${open.map(textOf).join(" or ")}`),
    ...(silent.length === 0
      ? []
      : [
          warning("silent", `gateways that do not respond: ${silent.map(textOf).join(", ")}`, next),
        ]),
  ];
}
