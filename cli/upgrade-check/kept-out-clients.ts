// Finds the recorded calls that only 0.1.0 lets past the host's firewall or an app's bind address
// (agent/policy/authz/kept-out.ts), and writes the policy that keeps them working.

import type { ConnectionAttributes } from "#agent/api/messages/call-record.ts";
import { isUserPrincipal } from "#agent/api/security/user-principals.ts";
import { isLoopback } from "#agent/base/net/ip-text.ts";
import type { ClientPath } from "#agent/contracts/hosts/firewall-probe.ts";
import { reachedPort } from "#agent/policy/authz/clauses.ts";
import { principalOf } from "#agent/policy/authz/identity-parts.ts";
import {
  directPortOf,
  hasAllowPolicy,
  isContainerPort,
  KEPT_OUT,
} from "#agent/policy/authz/kept-out.ts";
import { allowPolicyFor } from "#agent/policy/explain/suggest-edit.ts";
import { portOf } from "#agent/policy/gateway-ports.ts";
import type { LocalWorkload } from "#agent/policy/local-workload.ts";
import { yamlText } from "#cli/output/output.ts";
import type { HostBeforeUpgrade, Obstacle } from "./obstacle.ts";

interface Call extends ConnectionAttributes {
  /** Undefined if the app does not listen at the called address. */
  readonly path: ClientPath | undefined;
}

export async function keptOutClients(host: HostBeforeUpgrade): Promise<Obstacle[]> {
  const { snapshot, options, programs } = host;
  const workloads = (snapshot?.workloads ?? []).map((workload) => ({
    workload,
    calls: callsWithoutAllowPolicy(host, workload),
  }));
  const toProbe = workloads.flatMap(({ calls }) =>
    calls.flatMap(({ path }) => (path?.from ? [path] : [])),
  );
  const probes = options.redirect !== "none" && toProbe.length > 0;
  const verdicts = probes ? await programs.probeFirewall(toProbe) : [];
  const blocked = new Set(toProbe.filter((_, i) => verdicts[i] === false));
  const isRemote = ({ source = "" }: Call): boolean =>
    !isLoopback(source) && snapshot?.host.addresses.includes(source) !== true;
  const obstacles: Obstacle[] = [];
  for (const { workload, calls } of workloads) {
    const denied = calls.filter((call) => (call.path ? blocked.has(call.path) : isRemote(call)));
    if (denied.length === 0) continue;
    const policy = await yamlText(allowPolicyFor(workload, rulesFor(calls)));
    const scope =
      Object.keys(workload.labels).length === 0
        ? "The Workload has no labels, so add one and a `selector`, or the policy closes its whole namespace. "
        : "";
    obstacles.push({
      problem: [...new Set(denied.map(deniedText))].join("\n"),
      remedy: `${scope}This policy admits only the clients that this host has recorded, so add those of the workload's other hosts:\n${policy.trimEnd()}`,
    });
  }
  return obstacles;
}

const callsWithoutAllowPolicy = (
  { calls, snapshot }: HostBeforeUpgrade,
  workload: LocalWorkload,
): Call[] =>
  calls.flatMap(({ connection }) => {
    const { side, caller, protocol, source: from = "" } = connection;
    const isInbound = side === "inbound" || side === "gateway";
    const port = portOf(workload, connection.port);
    const isOwn = connection.workload === `${workload.namespace}/${workload.name}`;
    if (!isInbound || !isOwn || port === undefined || isUserPrincipal(caller)) return [];
    if (hasAllowPolicy(workload.authorization, reachedPort(port))) return [];
    const address = connection.destination ?? port.appAddress;
    const isNamed = caller !== undefined && address === snapshot?.host.addresses[0];
    const isMoved = isNamed && !port.isGateway && port.appAddress !== address;
    const direct = isMoved ? undefined : directPortOf(port, address);
    const isDirect = caller === undefined && direct === port.appPort;
    const how = {
      isUdp: protocol === "udp",
      isForwarded: isContainerPort(workload, port),
      isDirect,
    };
    const path = direct === undefined ? undefined : { from, address, port: direct, ...how };
    return [{ ...connection, path }];
  });

const deniedText = ({ caller, source, workload, port, path }: Call): string =>
  `${principalOf(caller) ?? "plaintext"} at ${source ?? "further addresses"} -> ${workload}:${port}: ${KEPT_OUT[path ? "host_firewall" : "bind_address"]}`;

/** The first ALLOW policy denies every other client, so it must name those that pass today too. */
function rulesFor(calls: readonly Call[]): object[] {
  const byPort = Map.groupBy(calls, ({ port }) => port);
  return [...byPort].map(([port, some]) => {
    const principals = unique(some.map(({ caller }) => principalOf(caller)));
    const plaintext = some.filter(({ caller }) => caller === undefined);
    const ipBlocks = unique(plaintext.map(({ source }) => source));
    // The firewall itself still filters plaintext to a port that the app listens on.
    const isFiltered = plaintext.every(({ path }) => path?.isDirect && !path.isForwarded);
    const sources = [
      ...(principals.length > 0 ? [{ principals }] : []),
      ...(plaintext.length > 0 ? [isFiltered ? { notPrincipals: ["*"] } : { ipBlocks }] : []),
    ];
    return {
      from: sources.map((source) => ({ source })),
      to: [{ operation: { ports: [`${port}`] } }],
    };
  });
}

const unique = (values: readonly (string | undefined)[]): string[] =>
  [...new Set(values)].filter((value) => value !== undefined).sort();
