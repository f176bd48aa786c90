// Finds the host names for which a change weakens a gateway's TLS. It compares the listeners that
// match each name before and after, because a wildcard can take over the names of another listener.

import type { GatewayTlsSpec } from "#agent/api/networking/gateway-tls.ts";
import type { LostProtection } from "#agent/api/operator/operator-api.ts";
import { titleOf } from "#agent/api/resource.ts";
import type { ResourceDocument } from "#agent/api/schema/document.ts";
import { readServerHost } from "#agent/policy/compile/gateways/gateway-servers.ts";
import { isGateway } from "#registry/changes/dry-compile-slice.ts";
import { normalizedGateways } from "#registry/model/gateways.ts";

const PROTECTIONS = [
  ["requiresTls", "the requirement of TLS"],
  ["verifiesClients", "the verification of client certificates"],
] as const;

type Documents = readonly ResourceDocument[];
type Listener = ReturnType<typeof listenersIn>[number];

export function weakenedListeners(before: Documents, after: Documents): LostProtection[] {
  const [old, now] = [listenersIn(before), listenersIn(after)];
  const [matchOld, matchNew] = [matcherOf(old), matcherOf(now)];
  const names = new Map([...old, ...now].map((name) => [`${name.scope} ${name.host}`, name]));
  const found = new Map<string, LostProtection>();
  for (const name of names.values())
    for (const [field, protection] of PROTECTIONS) {
      if (!isWeaker(matchOld(name), matchNew(name), field)) continue;
      found.set(`${name.subject} ${protection}`, { subject: name.subject, protection });
    }
  return [...found.values()];
}

/** Any of several listeners for one name may serve it. A listener that closes exposes nothing. */
function isWeaker(
  old: readonly Listener[],
  now: readonly Listener[],
  field: (typeof PROTECTIONS)[number][0],
): boolean {
  const had = old.filter((listener) => listener[field]).length;
  const has = now.filter((listener) => listener[field]).length;
  return had > 0 && has < now.length && (has < had || now.length - has > old.length - had);
}

/** Returns a function that finds the most specific listeners for a name. */
function matcherOf(listeners: readonly Listener[]) {
  const byName = Map.groupBy(listeners, ({ scope, host }) => `${scope} ${host}`);
  return ({ scope, host }: Listener): readonly Listener[] => {
    let matched = byName.get(`${scope} ${host}`);
    for (let start = 1; matched === undefined && start <= host.length; start++)
      matched = byName.get(`${scope} *${host.slice(start)}`);
    return matched ?? [];
  };
}

/** Each listener appears for its Gateway and for each of its Workloads, so either may be renamed. */
function listenersIn(documents: Documents) {
  const workloads = documents.filter(
    (document) => document.kind === "Workload" && isGateway(document),
  );
  const gateways = normalizedGateways(documents.map((document) => ({ document })));
  return gateways.flatMap(({ title, namespace, servers, isFor }) => {
    const serving = workloads.filter(({ metadata }) =>
      isFor({ ...metadata, labels: metadata.labels ?? {} }),
    );
    const owners = [title, ...serving.map(titleOf)];
    return servers
      .filter(({ port }) => port.protocol.toUpperCase() !== "UDP")
      .flatMap(({ port, hosts, tls = {} }) =>
        hosts
          .map((host) => readServerHost(host).host)
          .flatMap((host) =>
            owners.map((owner) => ({
              scope: `${owner} ${port.number}`,
              host,
              subject: `listener ${host}:${port.number} of namespace ${namespace}`,
              requiresTls: tls.mode !== undefined || tls.httpsRedirect === true,
              verifiesClients: verifiesClients(tls),
            })),
          ),
      );
  });
}

export const verifiesClients = ({ mode, insecureSkipVerify }: GatewayTlsSpec = {}): boolean =>
  (mode === "MUTUAL" || mode === "ISTIO_MUTUAL") && !insecureSkipVerify;
