// Checks the gateways through which this host reaches other networks and partners.

import type { Facts } from "#cli/check/facts.ts";
import { type Finding, findingsFor } from "#cli/host/finding.ts";

const { ok, warning, error } = findingsFor("networks");

export const checkNetworks = ({ gateways }: Facts): readonly Finding[] =>
  [...Map.groupBy(gateways, ({ partner }) => partner)].flatMap(([partner, some]) =>
    partner === undefined ? checkGateways(some) : checkPartner(partner, some),
  );

const NEXT = "allow this host to reach that port; test it with nc -vz ADDRESS PORT";
const textOf = ({ address, port }: Facts["gateways"][number]): string => `${address} port ${port}`;

/** Never an error, because this host may not call the partner, whose outage it cannot repair. */
function checkPartner(partner: string, addresses: Facts["gateways"]): Finding {
  const silent = addresses.filter(({ isReachable }) => !isReachable).map(textOf);
  return silent.length === 0
    ? ok(
        "partner",
        `the partner ${partner} is reached through ${addresses.map(textOf).join(" or ")}`,
      )
    : warning("partner", `the partner ${partner} does not respond at ${silent.join(", ")}`, NEXT);
}

function checkGateways(gateways: Facts["gateways"]): readonly Finding[] {
  const silent = gateways.filter(({ isReachable }) => !isReachable);
  const open = gateways.filter(({ isReachable }) => isReachable);
  if (open.length === 0)
    return [
      error(
        "gateways",
        `no gateway of another network answers: ${silent.map(textOf).join(", ")}`,
        NEXT,
      ),
    ];
  return [
    ok("gateways", `other networks are reached through ${open.map(textOf).join(" or ")}`),
    ...(silent.length === 0
      ? []
      : [
          warning("silent", `gateways that do not respond: ${silent.map(textOf).join(", ")}`, NEXT),
        ]),
  ];
}
