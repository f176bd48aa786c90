// A scenario gives two agents and two Envoys the same features, and the same requests.

import type { EnvoyHop } from "#test/bench/envoy.ts";
import type { Site } from "#test/bench/hosts.ts";
import type { Mesh } from "#test/bench/mesh.ts";
import type { Contender } from "#test/bench/turns.ts";
import type { Requests, Sender } from "./requests.ts";

export interface Features {
  /** Runs first, for each mesh. */
  prepare?(mesh: Mesh): void | Promise<void>;
  /** The mesh's resources. */
  resources?(site: Site): readonly object[];
  /** The same configuration for the client's Envoy, and for the server's. */
  readonly outbound?: Partial<EnvoyHop>;
  readonly inbound?: Partial<EnvoyHop>;
  readonly requests?: Requests;
  /** Default: wrk sends `requests`. */
  readonly send?: Sender;
  /** Where the mesh's client connects. Default: the backend's virtual IP. */
  listener?(mesh: Mesh): Partial<Contender> | Promise<Partial<Contender>>;
  /** Runs after the load, and throws unless the features were in effect. `sent` counts its requests. */
  verify?(contender: Contender, requests: Requests, sent: number): unknown;
}

export const SERVICE = "backend.default.mesh";
export const BACKEND = { matchLabels: { app: "backend" } };

export const resource = (apiVersion: string, kind: string, name: string, spec: object): object => ({
  apiVersion,
  kind,
  metadata: { name },
  spec,
});

export const times = <T>(count: number, make: (index: number) => T): T[] =>
  Array.from({ length: count }, (_, index) => make(index));

/** Turns all of `parts` on. Envoy's filters run in this order, and the last paths, sender and listener apply. */
export function combine(...parts: readonly Features[]): Features {
  const hopOf = (side: "outbound" | "inbound"): Partial<EnvoyHop> => ({
    ...Object.assign({}, ...parts.map((part) => part[side])),
    filters: parts.flatMap((part) => part[side]?.filters ?? []),
  });
  return {
    ...Object.assign({}, ...parts),
    async prepare(mesh) {
      for (const part of parts) await part.prepare?.(mesh);
    },
    resources: (site) => parts.flatMap((part) => part.resources?.(site) ?? []),
    outbound: hopOf("outbound"),
    inbound: hopOf("inbound"),
    requests: {
      ...Object.assign({}, ...parts.map((part) => part.requests)),
      headers: Object.assign({}, ...parts.map((part) => part.requests?.headers)),
    },
    async verify(contender, requests, sent) {
      for (const part of parts) await part.verify?.(contender, requests, sent);
    },
  };
}
