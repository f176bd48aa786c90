// The compiled ListenerPolicies of a workload, and their lookup for one connection
// (docs/design/gateways.md).
import type { LocalWorkload } from "./local-workload.ts";
import { wildcardMatches } from "./match/hosts.ts";
import { type CalledPort, isInScope, type PolicyScope } from "./policy-scope.ts";

/** An absent field has the agent's default, and 0 means no limit. */
export interface ListenerSettings {
  readonly idleTimeoutMs?: number;
  readonly connectionMsMax?: number;
  readonly requestsMax?: number;
  readonly streamsMax?: number;
  readonly headBytesMax?: number;
  readonly headerTimeoutMs?: number;
  readonly bodyMsMax?: number;
  readonly streamIdleTimeoutMs?: number;
  readonly tcpIdleTimeoutMs?: number;
  readonly takesGrpcWeb?: boolean;
}

type Listener = "GATEWAY" | "INBOUND" | "OUTBOUND";

export interface ListenerPolicy {
  /** `NAMESPACE/NAME`. */
  readonly name: string;
  readonly scope: PolicyScope;
  readonly listeners: readonly Listener[];
  readonly ports?: readonly number[] | undefined;
  /** Lower case. */
  readonly serverNames?: readonly string[] | undefined;
  readonly settings: ListenerSettings;
}

declare module "./local-workload.ts" {
  interface FilterConfigs {
    /** The most specific first. */
    readonly listenerPolicies?: readonly ListenerPolicy[] | undefined;
  }
}

/** Undefined if no policy applies. `serverName` is the connection's SNI. */
export function findListenerSettings(
  workload: LocalWorkload | undefined,
  listener: Listener,
  called: CalledPort,
  serverName = "",
): ListenerSettings | undefined {
  const policies = workload?.listenerPolicies;
  if (policies === undefined) return undefined;
  let found: ListenerSettings | undefined;
  for (const { scope, listeners, ports, serverNames, settings } of policies) {
    if (!listeners.includes(listener) || ports?.includes(called.port) === false) continue;
    if (serverNames !== undefined && !isAmong(serverName.toLowerCase(), serverNames)) continue;
    // Without SNI, a connection can carry requests for every Gateway of its port.
    const isTargeted =
      scope.clients !== undefined && listener === "GATEWAY" && serverName === ""
        ? scope.clients.some(
            ({ port, isUdp, others }) => port === called.port && !isUdp && others.length === 0,
          )
        : isInScope(scope, called, serverName);
    if (isTargeted) found = { ...settings, ...found };
  }
  return found;
}

const isAmong = (name: string, patterns: readonly string[]): boolean =>
  name !== "" && patterns.some((pattern) => pattern === name || wildcardMatches(pattern, name));
